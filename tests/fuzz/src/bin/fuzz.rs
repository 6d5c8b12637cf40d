//! Runs the target that `EPOCH_FUZZ_TARGET` names. The command line belongs to libFuzzer.
#![no_main]

use std::env;
use std::sync::LazyLock;

use epoch_fuzz::{FuzzTarget, mutate, target};
use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};

static TARGET: LazyLock<FuzzTarget> = LazyLock::new(|| {
    let name = env::var("EPOCH_FUZZ_TARGET").unwrap_or_default();
    target(&name).expect("EPOCH_FUZZ_TARGET must name a folder of tests/fuzz/corpus")
});

// Look up the target during `init`. If the name is wrong, the panic then comes before the first
// input, and libFuzzer does not report an input as its cause.
fuzz_target!(init: LazyLock::force(&TARGET), |input: &[u8]| {
    TARGET(input);
});

// Half of the mutations are JSON-aware.
fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    let input = data.get(..size).unwrap_or_default();
    match mutate(input, max_size, seed).filter(|_| seed.is_multiple_of(2)) {
        Some(changed) => {
            data[..changed.len()].copy_from_slice(&changed);
            changed.len()
        }
        None => fuzzer_mutate(data, size, max_size),
    }
});
