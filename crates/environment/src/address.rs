//! How a program reaches the agent.

pub(crate) struct AgentAddress<'a> {
    /// Scheme, host and port.
    pub(crate) url: &'a str,
    /// What the program has to show there.
    pub(crate) secret: Option<&'a str>,
}

impl AgentAddress<'_> {
    /// The URL of the agent as a proxy.
    pub(crate) fn proxy(&self) -> String {
        match self.secret {
            Some(secret) => self
                .url
                .replacen("://", &format!("://sandbox:{secret}@"), 1),
            None => self.url.to_owned(),
        }
    }

    /// The URL of the models for an SDK whose key is not the secret. The proxy's URL then has it.
    pub(crate) fn models(&self) -> &str {
        self.secret.map_or(self.url, |_| "https://inference.local")
    }
}
