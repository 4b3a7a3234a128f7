//! `--from-existing` with a script in place of `az`. `test_cloud_logins.py` runs the real tools.

use evermint_ports::free_port;

use super::personal::{FREE_PORTS, User};

pub(super) const CREATE: &str = "PATH=$HOME/bin:$PATH evermint provider create work --type azure-openai --config resource=r --from-existing";

/// Prints a token of the tenant in `--tenant`, or else of the selected one, if the user is logged
/// in there.
const AZ: &str = r#"#!/bin/sh
tenant=$(cat ~/selected)
while [ $# -gt 0 ]; do [ "$1" != --tenant ] || tenant=$2; shift; done
[ -e ~/logins/"$tenant" ] || { echo "ERROR: Please run 'az login' to setup account." >&2; exit 1; }
echo "{\"accessToken\": \"token-of-$tenant\", \"expires_on\": $(($(date +%s) + 3600)), \"tenant\": \"$tenant\"}"
"#;

pub(super) fn user_with_az() -> User {
    let user = User::new();
    std::fs::write(user.home.path().join("az"), AZ).unwrap();
    let port = free_port();
    user.expect(
        &format!("install -D az bin/az; mkdir logins; echo first > selected; evermint up --api-listen 127.0.0.1:{port} {FREE_PORTS}"),
        0,
        "started",
    );
    user
}

#[test]
fn a_provider_keeps_its_tenant_until_it_is_told_to_switch() {
    let user = user_with_az();
    user.expect(CREATE, 1, "log in again with `az login`");
    user.expect(&format!("touch logins/first; {CREATE}"), 0, "fresh");
    user.expect("evermint sandbox create s --provider work", 0, "created");

    let rotate = "evermint provider rotate work --wait";
    let reveal = "evermint sandbox bundle s --reveal";
    user.expect(
        &format!("echo second > selected; touch logins/second; {rotate}; {reveal}"),
        0,
        "token-of-first",
    );

    user.expect(
        &format!("rm logins/first; {rotate} || evermint provider refresh status work"),
        0,
        "`az login --tenant first`",
    );

    user.expect(
        &format!("PATH=$HOME/bin:$PATH evermint provider update work --from-existing; {reveal}"),
        0,
        "token-of-second",
    );
}

#[test]
fn an_aws_session_with_the_same_key_id_has_its_own_expiry() {
    let user = user_with_az();
    let aws = r#"#!/bin/sh
echo "{\"AccessKeyId\": \"same\", \"SecretAccessKey\": \"s\", \"SessionToken\": \"$$\", \"Expiration\": \"$(cat ~/expiry)\"}"
"#;
    std::fs::write(user.home.path().join("aws"), aws).unwrap();

    user.expect(
        "install aws bin/aws; date -u -d '+20 minutes' +%FT%TZ > expiry
        PATH=$HOME/bin:$PATH evermint provider create work --type bedrock --from-existing
        date -u -d '+330 minutes' +%FT%TZ > expiry; evermint provider rotate work --wait
        evermint provider refresh status work",
        0,
        "in 5 h",
    );
}

#[test]
fn a_login_of_aws_does_not_take_the_place_of_a_role() {
    let user = user_with_az();
    let aws = r#"#!/bin/sh
echo '{"AccessKeyId": "id", "SecretAccessKey": "s", "SessionToken": "own", "Expiration": "2099-01-01T00:00:00Z"}'
"#;
    std::fs::write(user.home.path().join("aws"), aws).unwrap();
    let create = "evermint provider create work --type aws --config AWS_ROLE_ARN=arn:aws:iam::123456789012:role/agent";

    user.expect(
        &format!("install aws bin/aws; PATH=$HOME/bin:$PATH {create} --from-existing"),
        1,
        "without AWS_ROLE_ARN",
    );

    // The replica's requests to STS end at a proxy on loopback, where nothing listens.
    let port = free_port();
    user.expect(
        &format!(
            "evermint down; evermint up --issuers-proxies http://127.0.0.1:9 --api-listen 127.0.0.1:{port} {FREE_PORTS}
            {create} --credential AWS_ACCESS_KEY_ID=id --credential AWS_SECRET_ACCESS_KEY=s --no-wait
            PATH=$HOME/bin:$PATH evermint provider update work --from-existing"
        ),
        1,
        "without role_arn",
    );
}

#[test]
fn a_login_of_az_keeps_its_api_when_it_is_renewed() {
    let user = user_with_az();
    user.expect(
        &format!("touch logins/first; {CREATE} --scope api://corp/.default"),
        0,
        "fresh",
    );
    user.expect(
        "PATH=$HOME/bin:$PATH evermint provider update work --from-existing 2>&1",
        0,
        "--resource api://corp ",
    );
}

#[test]
fn a_token_of_gh_goes_to_the_host_that_gh_has_it_for() {
    let user = user_with_az();
    user.expect(
        "mkdir -p .local/bin; printf '#!/bin/sh\\necho made-up\\n' > gh; install gh .local/bin/gh
        PATH=$HOME/.local/bin:$PATH GH_HOST=git.corp.example evermint provider create work --type github --from-command 'gh auth token'
        ! evermint provider get work | grep api.github.com",
        0,
        "git.corp.example:443",
    );
}

#[test]
fn a_login_is_only_for_the_personal_replica_and_for_one_workspace() {
    let user = user_with_az();
    user.expect(
        &format!("touch logins/first; AZURE_CLIENT_SECRET=made-up {CREATE}; ! grep -r made-up .evermint/commands"),
        0,
        "created",
    );
    user.expect(
        "tr -d ' \n' < .evermint/commands/$(ls .evermint/commands)",
        0,
        r#""workspaces":["default"]"#,
    );

    // With another file for its token, the same replica counts as any other cluster.
    user.expect(
        &format!("cp .evermint/admin-token token; {CREATE} --admin-token-file token"),
        1,
        "docs/guides/keyless.md",
    );
}

/// Like `aws` with a session in its credentials file, it prints no expiry. `cat` is from the PATH.
const AWS_WITH_FILE: &str = r#"#!/bin/sh -e
[ "$2" != get ] || exec echo eu-west-1
[ ! -e ~/needs-helper ] || helper
echo "{\"AccessKeyId\": \"id\", \"SecretAccessKey\": \"s\", \"SessionToken\": \"$(cat ~/session)\"}"
"#;
const CREATE_BEDROCK: &str = "evermint provider create work --type bedrock --from-existing";

fn user_with_session_in_file() -> User {
    let user = user_with_az();
    std::fs::write(user.home.path().join("aws"), AWS_WITH_FILE).unwrap();
    user.expect(
        r"install aws bin/aws; echo monday > session; mkdir .aws project helpers
        printf '[default]\naws_access_key_id=id\naws_secret_access_key=s\naws_session_token=monday' > .aws/credentials",
        0,
        "",
    );
    user
}

#[test]
fn a_session_without_an_expiry_is_served_for_as_long_as_aws_prints_it() {
    let user = user_with_session_in_file();
    user.expect(
        &format!("PATH=$HOME/bin:$PATH {CREATE_BEDROCK}"),
        0,
        "AWS_REGION=eu-west-1",
    );
    user.expect(
        r#"expiry() { evermint -o json provider refresh status work | grep -m 1 '"expires_at'; }
        before=$(expiry); sleep 1; evermint provider rotate work --wait; [ "$(expiry)" != "$before" ]"#,
        0,
        "",
    );
    user.expect(
        "echo tuesday > session; evermint provider rotate work --wait
        evermint sandbox create s --provider work; evermint sandbox bundle s --reveal",
        0,
        "tuesday",
    );
}

#[test]
fn the_replica_gets_only_the_directories_that_the_tool_needs() {
    let user = user_with_session_in_file();
    let plant_and_rotate = r"printf '#!/bin/sh\ntouch ~/ran; echo planted' > project/cat; chmod +x project/cat
        evermint provider rotate work --wait; test ! -e ran";
    user.expect(
        &format!(
            "touch needs-helper helpers/helper; chmod +x helpers/helper
            PATH=$HOME/project:$HOME/bin:$HOME/helpers:$PATH {CREATE_BEDROCK}; {plant_and_rotate}"
        ),
        0,
        "/helpers:/usr/local/bin",
    );

    // 0.1.5 has saved the shell's whole PATH.
    user.expect(
        &format!(
            r#"rm needs-helper; sed -i "/EVERMINT_LOGIN_PATH/d; s|\"PATH\": \"|&$HOME/project:|" .evermint/commands/*
            grep project .evermint/commands/*; {plant_and_rotate}"#
        ),
        0,
        "",
    );
}

#[test]
fn an_export_with_a_login_or_a_key_command_names_the_command_that_repeats_it() {
    let (old, new) = (user_with_az(), user_with_az());
    old.expect(
        &format!(
            "touch logins/first; {CREATE}
            evermint provider create llm --type openai --from-command 'echo made-up'
            evermint export > {}/saved.yaml",
            new.home.path().display()
        ),
        0,
        "",
    );

    let apply = "evermint apply -f saved.yaml";
    let repeat =
        "evermint provider create work --type azure-openai --from-existing --config resource=r";
    new.expect(
        apply,
        2,
        &format!(
            "provider work: uses a login of az on the machine where it was created, which an \
             export does not contain; create the provider with `{repeat}"
        ),
    );
    new.expect(
        apply,
        2,
        "`evermint provider create llm --type openai --from-command COMMAND",
    );
    new.expect(
        &format!("touch logins/first; PATH=$HOME/bin:$PATH {repeat}"),
        0,
        "fresh",
    );
}
