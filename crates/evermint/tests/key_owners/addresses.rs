//! Names a key's server in a form that Evermint stores as something else, or that another product
//! has introduced. The command has to be refused, or the key has to stay at that server through
//! later changes.

use serde_json::json;

use crate::dice::Dice;
use crate::faults::{Faults, catch_panic};
use crate::site::{Shell, Site};
use crate::truth::{CLOUDS, GATEWAYS, Key, Server};
use crate::{SEQUENCES_PER_SITE, program, seeds, watch};

const STEPS: usize = 4;

/// How the server is named.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    AzureEndpoint,
    AzureVariable,
    AzureConnector,
    VertexVariable,
    /// `server.KEY` of a connector, sometimes together with `base_url`.
    ConnectorServer,
    /// The URL of a company's own watsonx, which has its own issuer.
    OwnWatsonx,
}

const FORMS: [Form; 6] = [
    Form::AzureEndpoint,
    Form::AzureVariable,
    Form::AzureConnector,
    Form::VertexVariable,
    Form::ConnectorServer,
    Form::OwnWatsonx,
];

/// How much was judged.
#[derive(Debug, Default)]
struct Tally {
    refusals: usize,
    pairs: usize,
    unused_settings: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_stays_at_a_server_that_is_named_in_another_form() {
    let seeds = Vec::from_iter(seeds(12));
    let mut tally = Tally::default();
    let mut faults = Faults::default();
    for batch in seeds.chunks(SEQUENCES_PER_SITE) {
        let site = Site::start(program()).await;
        for seed in batch {
            let mut operator = Operator::new(&site, *seed);
            if let Err(fault) = catch_panic(operator.run(&mut tally)).await {
                faults.add(*seed, &format!("{fault}\n{}", operator.shell.history()));
            }
        }
    }

    let total = seeds.len();
    eprintln!("{} of {total} operators failed; {tally:?}", faults.count());
    faults.assert_none();
    let counts = [tally.refusals, tally.pairs, tally.unused_settings];
    assert!(total < 12 || !counts.contains(&0), "too little was judged");
}

struct Operator<'s> {
    shell: Shell<'s>,
    dice: Dice,
    form: Form,
    server: Server,
    /// The type, and the name of its credential.
    kind: (&'static str, &'static str),
    /// The settings that the operator has given.
    settings: Vec<(String, String)>,
}

impl<'s> Operator<'s> {
    fn new(site: &'s Site, seed: u64) -> Self {
        let mut dice = Dice(seed);
        let form = FORMS[usize::try_from(seed).unwrap() % FORMS.len()];
        let resource = Server::Resource("acme", dice.pick([0, 0, 1, 2].map(|n| CLOUDS[n])));
        let gateway = dice.pick(GATEWAYS);
        let (server, kind) = match form {
            Form::AzureEndpoint | Form::AzureVariable | Form::AzureConnector => {
                (resource, ("azure-openai", "AZURE_OPENAI_API_KEY"))
            }
            Form::VertexVariable => (gateway, ("gemini", "GEMINI_API_KEY")),
            Form::ConnectorServer => (gateway, ("openai", "OPENAI_API_KEY")),
            Form::OwnWatsonx => (gateway, ("watsonx", "WATSONX_APIKEY")),
        };
        Self {
            shell: site.shell(seed),
            dice,
            form,
            server,
            kind,
            settings: Vec::new(),
        }
    }

    fn is_connector(&self) -> bool {
        matches!(self.form, Form::AzureConnector | Form::ConnectorServer)
    }

    async fn run(&mut self, tally: &mut Tally) -> Result<(), String> {
        self.shell.write("key", "made-up");
        if let Err(error) = self.create() {
            // Only an incomplete command may be refused, and its error names what is missing.
            tally.refusals += 1;
            let is_expected = match self.form {
                Form::OwnWatsonx => error.contains("--token-url"),
                Form::VertexVariable => error.contains("env -u GOOGLE_VERTEX_BASE_URL"),
                _ => false,
            };
            return is_expected.then_some(()).ok_or(error);
        }
        if self.form == Form::OwnWatsonx {
            return Err("IBM Cloud gets the key of another watsonx".to_owned());
        }

        if self.form == Form::ConnectorServer && self.settings.len() == 1 {
            self.add_base_url()?;
        }
        if self.is_connector() {
            self.rotate()?;
            self.shell
                .run("sandbox create box --provider llm --user ann")?;
        } else {
            self.shell.run("sandbox create box --provider llm")?;
        }
        for _ in 0..STEPS {
            self.judge(tally).await?;
            match self.dice.below(4) {
                0 => self.rotate()?,
                1 if !self.settings.is_empty() => self.declare()?,
                2 if !self.is_connector() => self.add_unused_setting(tally)?,
                _ => self.try_route()?,
            }
        }
        self.judge(tally).await
    }

    fn create(&mut self) -> Result<(), String> {
        let (kind, key) = self.kind;
        let origin = format!("https://{}", self.server.host());
        let (name, url) = match self.form {
            Form::AzureVariable => return self.import(&[("AZURE_OPENAI_ENDPOINT", &origin)]),
            Form::VertexVariable => return self.import(&[("GOOGLE_VERTEX_BASE_URL", &origin)]),
            Form::OwnWatsonx => {
                let variable = self.dice.pick(["WATSONX_URL", "WML_URL"]);
                return self.import(&[(variable, &origin)]);
            }
            Form::AzureEndpoint | Form::AzureConnector => ("endpoint".to_owned(), origin),
            Form::ConnectorServer => (format!("server.{key}"), self.server.url()),
        };
        self.settings.push((name, url.clone()));
        if self.form == Form::ConnectorServer && self.dice.one_in(2) {
            self.settings.push(("base_url".to_owned(), url));
        }

        if self.dice.one_in(2) {
            return self.declare();
        }
        let mut line = if self.is_connector() {
            format!("connector create llm --type {kind}")
        } else {
            format!("provider create llm --type {kind} --credential {key}=@key")
        };
        for (name, value) in &self.settings {
            line += &format!(" --config {name}={value}");
        }
        self.shell.run(&line)
    }

    /// Follows the warning that `server.KEY` alone leads no calls to a connector's server.
    fn add_base_url(&mut self) -> Result<(), String> {
        let url = self.server.url();
        let remedy = format!("connector update llm --config OPENAI_BASE_URL={url}");
        if !self.shell.warnings.contains(&remedy) {
            return Err(format!("no warning has `{remedy}`"));
        }
        self.settings.push(("OPENAI_BASE_URL".to_owned(), url));
        self.shell.run(&remedy)
    }

    fn import(&mut self, variables: &[(&str, &str)]) -> Result<(), String> {
        let (kind, key) = self.kind;
        let line = format!("provider create llm --type {kind} --from-existing");
        let variables = [variables, &[(key, "made-up")]].concat();
        self.shell.run_with(&line, &variables)
    }

    fn declare(&mut self) -> Result<(), String> {
        let (kind, key) = self.kind;
        let config = serde_json::Value::from_iter(self.settings.clone());
        let mut object = json!({ "name": "llm", "type": kind, "config": config });
        if self.is_connector() {
            return self.shell.apply(&json!({ "connectors": [object] }), "");
        }
        object["credentials"] = json!({ key: { "file": "key" } });
        self.shell.apply(&json!({ "providers": [object] }), "")
    }

    fn rotate(&mut self) -> Result<(), String> {
        let value = format!("made-up-{}", self.dice.below(1_000));
        self.shell.write("key", &value);
        if self.is_connector() {
            return self
                .shell
                .run("connector set-key llm --user ann --key @key");
        }
        let key = self.kind.1;
        (self.shell).run(&format!("provider update llm --credential {key}=@key"))
    }

    fn add_unused_setting(&mut self, tally: &mut Tally) -> Result<(), String> {
        let name = format!("cloud_{}", tally.unused_settings);
        tally.unused_settings += 1;
        match (self.shell).run(&format!("provider update llm --config {name}=own")) {
            Err(error) if error.contains("is no setting") => Ok(()),
            outcome => Err(format!("{name} is not refused: {outcome:?}")),
        }
    }

    /// Sets a route without a URL, which may be refused, and sometimes deletes it again.
    fn try_route(&mut self) -> Result<(), String> {
        let outcome = self.shell.run("inference set --provider llm --model chat");
        if outcome.is_ok() && self.dice.one_in(2) {
            self.shell.run("inference delete inference.local")?;
        }
        Ok(())
    }

    async fn judge(&self, tally: &mut Tally) -> Result<(), String> {
        let key = Key {
            server: self.server,
            is_token: false,
            is_introduced: true,
            former_home: None,
            first_resources: Vec::new(),
        };
        let pairs = watch::pairs(&self.shell.bundle().await);
        tally.pairs += pairs.len();
        if let Some(pair) = pairs.iter().find(|pair| !key.is_valid_at(&pair.host)) {
            return Err(format!("{} goes to {}", pair.key, pair.host));
        }

        if pairs.is_empty() {
            return Err("the key reaches no host".to_owned());
        }
        Ok(())
    }
}
