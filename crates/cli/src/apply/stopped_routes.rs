//! Keeps only those warnings about stopped routes that hold after the whole run.
//!
//! The cluster judges a provider together with its own routes. It does not know which routes the
//! run prunes or gives to another provider, nor what follows the change of a profile.

use evermint_proto::v1;

use super::conflicts::Results;
use super::files::{Files, Kind, ObjectName};
use super::prune::Obsolete;

/// Removes the warnings about routes whose fate another step of the run decides.
pub(super) fn drop_settled(plan: &mut Results<'_>, files: &Files, obsolete: &Obsolete) {
    for (step, result) in plan {
        for stopped in &result.stopped_routes {
            if is_settled(stopped, step, files, obsolete) {
                result.warnings.retain(|text| *text != stopped.warning);
            }
        }
    }
}

fn is_settled(
    stopped: &v1::RouteWarning,
    step: &ObjectName,
    files: &Files,
    obsolete: &Obsolete,
) -> bool {
    let name = ObjectName {
        workspace: stopped.workspace.clone(),
        kind: Kind::Route,
        name: stopped.name.clone(),
    };
    let Some(declared) = files.objects.get(&name) else {
        return obsolete.contains_key(&name);
    };

    // A declared route is set after the profiles, and then reports it if it does not work.
    let follows_step = matches!(step.kind, Kind::Profile | Kind::PlatformProfile);
    let route = declared.resource().route;
    follows_step || route.is_some_and(|route| route.provider != stopped.provider)
}
