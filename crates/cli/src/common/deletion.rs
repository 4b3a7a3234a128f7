//! Deletes several objects, and reports the deleted ones even if a later one fails.

use anyhow::Result;
use evermint_proto::Method;

use crate::common::context::ClientContext;
use crate::common::view::{Deletion, Deletions};

/// The deletions up to the first failure.
pub struct Attempted {
    pub done: Deletions,
    pub failure: Option<anyhow::Error>,
}

impl Attempted {
    /// Shows the deletions that have succeeded. Returns them, or the failure.
    pub fn show(self, client: &ClientContext) -> Result<Deletions> {
        if !self.done.deletions.is_empty() {
            client.out.show(&self.done)?;
        }
        self.failure.map_or(Ok(self.done), Err)
    }
}

/// Deletes objects one after the other, until one fails. `delete` returns whether the object
/// existed, and the position of the write.
pub async fn delete_each(
    kind: &'static str,
    names: Vec<String>,
    mut delete: impl AsyncFnMut(String) -> Result<(bool, u64)>,
) -> Attempted {
    let mut done = Deletions {
        kind,
        deletions: Vec::new(),
    };
    for (index, name) in names.iter().enumerate() {
        match delete(name.clone()).await {
            Ok((deleted, position)) => done.deletions.push(Deletion {
                name: name.clone(),
                deleted,
                position,
                revocations: Vec::new(),
            }),
            Err(error) => {
                let failure = match &names[index + 1..] {
                    [] if index == 0 => error,
                    [] => error.context(format!("{kind} {name}")),
                    rest => error.context(format!(
                        "{kind} {name} (not attempted: {})",
                        rest.join(", ")
                    )),
                };
                return Attempted {
                    done,
                    failure: Some(failure),
                };
            }
        }
    }
    Attempted {
        done,
        failure: None,
    }
}

/// Like [`delete_each`] with one request for each object, and shows the deletions.
pub async fn delete_all<M: Method>(
    client: &ClientContext,
    kind: &'static str,
    names: Vec<String>,
    request: impl Fn(String) -> M,
    result: impl Fn(M::Response) -> (bool, u64),
) -> Result<()> {
    let delete = async |name| client.gateways.write(request(name)).await.map(&result);
    delete_each(kind, names, delete)
        .await
        .show(client)
        .map(drop)
}
