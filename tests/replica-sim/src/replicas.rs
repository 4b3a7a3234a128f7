//! Runs real replicas under a seeded simulation.
