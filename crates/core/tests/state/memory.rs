//! Secrets in the memory of a process.
#![cfg(target_os = "linux")]

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use evermint_core::secret::Secret;

const LENGTH: usize = 4_096;

/// Drops `value`, and returns whether its bytes are still in the memory of this process. The
/// allocator uses the first bytes of freed memory itself.
fn is_left<T>(memory: &File, value: T, bytes: fn(&T) -> &[u8]) -> bool {
    let address = bytes(&value)[LENGTH / 2..].as_ptr().addr() as u64;
    let mut found = [0; 64];
    memory.read_exact_at(&mut found, address).unwrap();
    assert_eq!(found, [7; 64]);
    drop(value);
    memory.read_exact_at(&mut found, address).unwrap();
    found == [7; 64]
}

#[test]
fn a_secret_is_overwritten_when_it_is_dropped() {
    let memory = File::open("/proc/self/mem").unwrap();
    assert!(is_left(&memory, vec![7; LENGTH], |plain| plain));
    let secret = Secret::new(vec![7; LENGTH]);
    assert!(!is_left(&memory, secret, Secret::expose));
}
