//! Controls the failpoints of replicas from outside: a replica of the test build
//! (`evermint-failpoints`) kills itself, stops or fails at a given line.

use evermint_failpoint::{DIRECTORY, Defect, FailpointAction, HIT, PLANTED, Point};
use std::path::PathBuf;
use std::{fs, io};

use crate::history::Place;
use crate::world::World;

/// Name of the program that has failpoints.
pub const PROGRAM: &str = "evermint-failpoints";

/// Enables failpoints in the replicas of a world, from their next start on. Normal builds ignore
/// this.
///
/// # Errors
/// If a directory cannot be created.
pub fn install(world: &World) -> io::Result<()> {
    for place in &world.places {
        let dir = directory(world, place.place);
        fs::create_dir_all(&dir)?;
        place.env(DIRECTORY, Some(&dir.display().to_string()));
    }
    Ok(())
}

/// Activates a planted defect in the replicas of a world, from their next start on.
pub fn plant(world: &World, bug: Defect) {
    for place in &world.places {
        place.env(PLANTED, Some(bug.name()));
    }
}

/// Whether the program under test has failpoints.
pub fn available(world: &World) -> bool {
    let name = world.settings.binary.file_name();
    name.is_some_and(|name| name == PROGRAM)
}

fn directory(world: &World, place: Place) -> PathBuf {
    world.settings.dir.join(format!("failpoints-{place}"))
}

/// An armed failpoint of one replica; disarmed when dropped.
#[derive(Debug)]
pub struct Armed {
    file: PathBuf,
}

impl Armed {
    /// Arms a failpoint for one subject, or for any if `subject` is empty.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn arm(
        world: &World,
        place: Place,
        point: Point,
        action: FailpointAction,
        subject: &str,
    ) -> io::Result<Self> {
        let file = directory(world, place).join(point.name());
        let hit = file.with_extension(HIT);
        if hit.exists() {
            fs::remove_file(&hit)?;
        }
        // Rename the file into place: a replica must not read a part of it.
        let beside = file.with_extension("new");
        fs::write(&beside, format!("{action} {subject}\n"))?;
        fs::rename(&beside, &file)?;
        Ok(Self { file })
    }

    /// Whether the failpoint has acted.
    pub fn has_acted(&self) -> bool {
        self.file.with_extension(HIT).exists()
    }

    /// Disarms the failpoint. Returns true if it had not acted, and so never will.
    pub fn disarm(&self) -> bool {
        fs::remove_file(&self.file).is_ok()
    }
}

impl Drop for Armed {
    fn drop(&mut self) {
        // One of the two files exists.
        let _ = fs::remove_file(&self.file);
        let _ = fs::remove_file(self.file.with_extension(HIT));
    }
}
