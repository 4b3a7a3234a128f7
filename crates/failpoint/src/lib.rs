//! Failpoints: named places at which a test can kill, stop or delay a replica, and deliberate
//! defects.
//!
//! Only builds with the feature `failpoints`, for chaos tests, contain them. In all other builds
//! the functions are empty.
//!
//! The environment variable in [`DIRECTORY`] names a directory that controls one running process.
//! To arm a point, write a file with its name that contains the [`FailpointAction`] and,
//! optionally, a subject:
//!
//! ```text
//! echo 'kill CRM_TOKEN' > DIR/before-commit
//! ```
//!
//! Before the process acts, it renames the file to `before-commit.hit`, so each file acts once and
//! the test sees that it did. The environment variable in [`PLANTED`] selects a [`Defect`] at the
//! start.

mod defect;
mod point;

#[cfg(feature = "failpoints")]
mod armed;
#[cfg(not(feature = "failpoints"))]
mod disarmed;

#[cfg(feature = "failpoints")]
pub use armed::{MARK, check, hold, reach};
#[cfg(feature = "defects")]
pub use defect::plant_defects;
pub use defect::{Defect, has_defect};
#[cfg(not(feature = "failpoints"))]
pub use disarmed::{check, hold, reach};
pub use point::{FailpointAction, Point};

/// The environment variable that names the directory of armed points.
pub const DIRECTORY: &str = "EVERMINT_FAILPOINTS";

/// The environment variable that names a planted defect.
pub const PLANTED: &str = "EVERMINT_PLANTED_BUG";

/// File extension of a point that has acted.
pub const HIT: &str = "hit";
