//! The URLs at which a program reaches the Evermint agent.

pub(crate) struct AgentAddress<'a> {
    /// Scheme, host and port.
    pub(crate) url: &'a str,
    /// The secret with which the program authenticates to the agent, if that requires one.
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

    /// The base URL of model APIs for an SDK that does not send the secret as its API key. If a
    /// secret is required, the SDK has to go through the proxy, whose URL contains it, so this is
    /// then the agent's special host name.
    pub(crate) fn models(&self) -> &str {
        self.secret.map_or(self.url, |_| "https://inference.local")
    }
}
