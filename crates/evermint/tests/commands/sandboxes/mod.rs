//! The boundary of a sandbox, on a cluster with a login.

mod lifetime;
mod model_gateway;
mod shared;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::time::Instant;

use reqwest::{Client, Proxy, Response};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::test_env::{CommandResult, TIMEOUT, TestEnv, test_output};

type Variables = BTreeMap<String, String>;

/// A test environment with the sandboxes `a` and `b`, whose providers of the same names have the
/// keys `key-of-a` and `key-of-b`.
struct Place {
    env: TestEnv,
    api: String,
}

/// An agent, which is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

const ECHO_MARK: char = '\u{1}';

/// The body of a response, without the marks of [`echo`].
async fn text(response: Response) -> String {
    response.text().await.unwrap().replace(ECHO_MARK, "")
}

/// Answers with the head of the request, with a mark after each character so that the agent does not
/// replace its keys. At `/stream`, the answer never ends.
async fn echo(stream: TcpStream) -> std::io::Result<()> {
    let (mut stream, mut head) = (tokio::io::BufReader::new(stream), String::new());
    while stream.read_line(&mut head).await? > 2 {}
    let is_stream = head.contains("/stream");
    let head = String::from_iter(head.chars().flat_map(|c| [c, ECHO_MARK]));
    let length = head.len() + usize::from(is_stream);
    let answer =
        format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{head}");
    stream.write_all(answer.as_bytes()).await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink())
        .await
        .map(drop)
}

fn variables(lines: impl Iterator<Item = String>) -> Variables {
    let pair = |line: String| {
        line.split_once('=')
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
    };
    lines.filter_map(pair).collect()
}

fn through(variables: &Variables) -> Client {
    Client::builder()
        .proxy(Proxy::all(&variables["HTTP_PROXY"]).unwrap())
        .build()
        .unwrap()
}

/// Checks that the agent cuts a stream.
async fn ends(stream: Response, why: &str) {
    assert_eq!(stream.status(), 200, "{why}");
    assert!(
        tokio::time::timeout(TIMEOUT, stream.text())
            .await
            .expect(why)
            .is_err(),
        "{why}"
    );
}

impl Place {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(echo(stream));
            }
        });
        let place = Self {
            env: TestEnv::start().await,
            api: format!("http://127.0.0.1:{port}"),
        };
        let profile = format!(
            "id: crm\ncredentials: [{{name: key, env_vars: [CRM_KEY], auth_style: bearer, \
             refresh: {{strategy: oauth2-client-credentials, token_url_from_operator: true, \
             material: [{{name: client_id}}, {{name: client_secret, secret: true}}]}}}}]\n\
             endpoints: [{{host: 127.0.0.1, port: {port}}}]\ninference: [{{base_url: 'http://127.0.0.1:{port}/v1'}}]\n"
        );
        place.env.write("crm.yaml", &profile);
        place.run_ok("provider profile import crm.yaml");
        for name in ["a", "b"] {
            place.run_ok(&format!(
                "provider create {name} --type crm --credential CRM_KEY=key-of-{name}"
            ));
            place.run_ok(&format!("sandbox create {name} --provider {name}"));
        }
        place
    }

    #[track_caller]
    fn run_ok(&self, line: &str) -> CommandResult {
        self.env.run_ok(&Vec::from_iter(line.split(' ')))
    }

    /// Starts `agent run` with a command that waits.
    fn run(&self, options: &str, inherited: &[(&str, &str)]) -> (Running, Variables) {
        let mut command = self.env.command(&["agent", "run"]);
        command
            .args(options.split(' '))
            .args(["--", "sh", "-c", "env; echo started; exec cat"])
            .envs(inherited.iter().copied())
            .stderr(test_output());
        let mut agent = Running(
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        );
        let lines = BufReader::new(agent.0.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        (agent, variables(lines.take_while(|line| line != "started")))
    }

    /// Calls the API with a program's placeholder.
    async fn call(&self, variables: &Variables, path: &str) -> Response {
        let request = through(variables).get(format!("{}{path}", self.api));
        request
            .bearer_auth(&variables["CRM_KEY"])
            .send()
            .await
            .unwrap()
    }

    /// Calls until the answer has `text`.
    async fn until_answer(&self, variables: &Variables, expected: &str) -> String {
        let began = Instant::now();
        loop {
            let answer = text(self.call(variables, "/").await).await;
            if answer.contains(expected) {
                return answer;
            }
            assert!(began.elapsed() < TIMEOUT, "{expected}: {answer}");
            tokio::time::sleep(TIMEOUT / 1_000).await;
        }
    }
}
