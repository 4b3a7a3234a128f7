//! `--from-existing` with a script in place of `az`. `test_cloud_logins.py` runs the real tools.

use evermint_ports::free_port;

use super::personal::{FREE_PORTS, User};

const CREATE: &str = "PATH=$HOME/bin:$PATH evermint provider create work --type azure-openai --config resource=r --from-existing";

/// Prints a token of the tenant in `--tenant`, or else of the selected one, if the user is logged in there.
const AZ: &str = r#"#!/bin/sh
tenant=$(cat ~/selected)
while [ $# -gt 0 ]; do [ "$1" != --tenant ] || tenant=$2; shift; done
[ -e ~/logins/"$tenant" ] || { echo "ERROR: Please run 'az login' to setup account." >&2; exit 1; }
echo "{\"accessToken\": \"token-of-$tenant\", \"expires_on\": $(($(date +%s) + 3600)), \"tenant\": \"$tenant\"}"
"#;

fn user_with_az() -> User {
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
