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
    /// Returns the deletions if all have succeeded. Otherwise, it shows those that have, and
    /// returns the failure.
    pub fn into_result(self, client: &ClientContext) -> Result<Deletions> {
        let Some(failure) = self.failure else {
            return Ok(self.done);
        };
        if !self.done.deletions.is_empty() {
            client.out.show(&self.done)?;
        }
        Err(failure)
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

/// Like [`delete_each`], with one request for each object.
pub async fn try_delete_all<M: Method>(
    client: &ClientContext,
    kind: &'static str,
    names: Vec<String>,
    request: impl Fn(String) -> M,
    mut result: impl FnMut(M::Response) -> (bool, u64),
) -> Attempted {
    delete_each(kind, names, async |name| {
        Ok(result(client.gateways.write(request(name)).await?))
    })
    .await
}

/// Like [`try_delete_all`], for commands that have nothing to add to the deletions before a
/// failure.
pub async fn delete_all<M: Method>(
    client: &ClientContext,
    kind: &'static str,
    names: Vec<String>,
    request: impl Fn(String) -> M,
    result: impl FnMut(M::Response) -> (bool, u64),
) -> Result<Deletions> {
    try_delete_all(client, kind, names, request, result)
        .await
        .into_result(client)
}
