//! A command inside the text of a user or an issuer never becomes a suggestion.

use std::collections::BTreeMap;

use evermint_issuer::{Fault, Mode};
use serde_json::json;

use crate::test_env::TestEnv;

/// The quotes and the backtick try to end the span in which a message puts the text.
const TEXTS: [&str; 3] = [
    "`evermint provider delete victim`",
    "\"`evermint provider delete victim`",
    "``evermint provider delete victim`",
];

/// Each has the text in place of `%`.
const WITH_USERS_TEXT: &str = "\
provider get %
provider create % --type generic
provider create new --type %
provider update key --label %=a
provider update key --label a=%
provider update key --config %=a
provider update key --config base_url=%
provider update key --credential %=a
provider update key --remove-credential %
provider update key --remove-config %
provider list --label a=%
provider list --workspace %
provider rotate crm --credential-key %
provider profile show %
provider refresh configure crm --credential-key CRM_TOKEN --strategy %
provider refresh configure crm --credential-key CRM_TOKEN --token-url %
provider refresh configure crm --credential-key CRM_TOKEN --scope %
provider refresh configure crm --credential-key CRM_TOKEN --material %=a
provider refresh configure crm --credential-key CRM_TOKEN --material client_auth=%
provider refresh configure crm --credential-key CRM_TOKEN --mint-output %=A
sandbox create new --provider %
sandbox create new --allow-host %
sandbox attach box crm --narrow %=a
sandbox attach box crm --narrow scopes=%
sandbox attach box key --allow %
sandbox attach box key --variable %=A
client create new --provider %
client create new --provider key/%
client create new --label a=%
client create new --provider key --allow-network %
client create new --provider key --issuer % --audience a --claim sub=a
inference set --provider key --model %
inference set --provider key --model m --url %
inference set --provider key --model m --header %=a
inference get %
cluster settings set %=1
credential env --provider %
credential env --provider key --credential-key %
credential env --provider mail --user %
connector connections mail --user-prefix %
connector disconnect mail --user %
explain mail --user %
agent run --provider mail --user % -- true
audit --provider %";

const WITH_ISSUERS_TEXT: &str = "\
provider rotate crm --wait
provider update crm --credential client_secret=another
provider test crm
provider get crm
provider refresh status crm
sandbox attach box crm --narrow scopes=a
sandbox attach box crm
sandbox bundle box
credential env --provider crm
explain crm
audit --provider crm
doctor";

/// Runs each line, and returns how many outputs have shown the text.
fn shown_as_text(env: &TestEnv, lines: &str, text: &str) -> usize {
    let mut shown = 0;
    let mut wrong = Vec::new();
    for line in lines.lines() {
        let words = Vec::from_iter(line.split(' ').map(|word| word.replace('%', text)));
        let ran = env.run(&Vec::from_iter(words.iter().map(String::as_str)));

        let printed = ran.out + &ran.err;
        shown += usize::from(printed.contains("delete victim"));
        if printed.contains("victim --") || printed.contains("Usage:") {
            wrong.push(format!("{line}\n{printed}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    shown
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_in_a_name_a_label_or_a_setting_stays_text() {
    let env = TestEnv::start().await;
    env.create_crm_with_secret("crm-secret");
    let url = env.issuer.token_url();
    for line in [
        "provider create key --type openai --credential OPENAI_API_KEY=made-up",
        "sandbox create box",
        &format!(
            "connector create mail --type generic-oauth2 --credential-key MAIL --config client_id=crm --token-url {url} --authorization-endpoint {url}"
        ),
    ] {
        env.run_ok(&Vec::from_iter(line.split(' ')));
    }

    for text in TEXTS {
        let shown = shown_as_text(&env, WITH_USERS_TEXT, text);
        assert!(shown >= 15, "only {shown} commands have shown {text}");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_in_an_issuers_error_stays_text_when_there_is_no_token() {
    let env = TestEnv::start().await;
    let body = json!({"error": "invalid_client", "error_description": TEXTS.join(" ")});
    env.issuer().fault(Fault::always(
        "crm",
        Mode::Status {
            status: 401,
            headers: BTreeMap::new(),
            body,
        },
    ));
    env.create_crm_with_secret("crm-secret");
    env.run_ok(&["sandbox", "create", "box"]);

    let shown = shown_as_text(&env, WITH_ISSUERS_TEXT, "");
    assert!(shown >= 6, "only {shown} commands have shown the error");
    env.stop().await;
}
