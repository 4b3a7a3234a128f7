//! The calls of model APIs as programs send them. Both the router and the access rules read calls
//! through this module.

pub(crate) mod call;
pub(crate) mod json_block;
pub(crate) mod json_object;
mod json_outline;
pub(crate) mod model_name;
