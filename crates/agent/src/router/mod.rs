//! `inference.local`: sends model calls to the upstream of their route.

pub(crate) mod attempts;
mod azure;
pub(crate) mod bedrock;
pub(crate) mod call;
pub(crate) mod check;
pub(crate) mod gateway;
pub(crate) mod inference;
pub(crate) mod json_object;
pub(crate) mod model_name;
pub(crate) mod models;
pub(crate) mod repair;
pub(crate) mod rewrite;
pub(crate) mod route;
pub(crate) mod routed_call;
pub(crate) mod vertex;
pub(crate) mod watsonx;
