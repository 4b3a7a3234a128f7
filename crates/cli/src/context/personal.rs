//! Keeps a context that points to the personal replica.

use anyhow::Result;

use super::store::{Contexts, StoredContext};
use crate::personal::ReplicaDirectory;

/// The outcome of [`register`].
pub struct Registered {
    pub name: String,
    /// The current context, if that points to another cluster.
    pub other_current: Option<String>,
}

fn belongs_to(context: &StoredContext, replica: &ReplicaDirectory) -> bool {
    matches!(context.gateway.as_slice(), [only] if replica.is_target(only, context.admin_token_file.as_deref()))
}

/// The replica's URL according to an existing context.
pub fn gateway(replica: &ReplicaDirectory) -> Result<Option<String>> {
    let mut all = Contexts::load()?.contexts.into_values();
    Ok(all
        .find(|context| belongs_to(context, replica))
        .and_then(|mut context| context.gateway.pop()))
}

/// Points the replica's contexts at `gateway`, or adds one. It becomes the current context only if
/// there is none.
pub fn register(replica: &ReplicaDirectory, gateway: &str) -> Result<Registered> {
    let mut name = String::new();
    let contexts = Contexts::change(|all| {
        for (existing, context) in all
            .contexts
            .iter_mut()
            .filter(|(_, context)| belongs_to(context, replica))
        {
            context.gateway = vec![gateway.to_owned()];
            if name.is_empty() || all.current.as_ref() == Some(existing) {
                name.clone_from(existing);
            }
        }

        if name.is_empty() {
            name = unused_name(all);
            let context = StoredContext {
                gateway: vec![gateway.to_owned()],
                admin_token_file: Some(replica.admin_token_file()),
                workspace: Some("default".to_owned()),
                tls_ca: None,
                client_cert: None,
                client_key: None,
            };
            all.contexts.insert(name.clone(), context);
        }

        all.current.get_or_insert_with(|| name.clone());
        Ok(())
    })?;

    Ok(Registered {
        other_current: contexts.current.filter(|current| *current != name),
        name,
    })
}

fn unused_name(all: &Contexts) -> String {
    let mut name = "local".to_owned();
    let mut number = 1;
    while all.contexts.contains_key(&name) {
        number += 1;
        name = format!("local-{number}");
    }
    name
}
