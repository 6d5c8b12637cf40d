//! Generates the Rust code for the files in `proto/`. After you change one of them, run
//! `cargo run -p epochd-codegen`, and commit the result. A test fails while the code is outdated.
//!
//! The generated code is committed, so that no build of a program or of a user's application has to
//! compile a protobuf compiler first.
//!
//! | File | Holds |
//! | --- | --- |
//! | `api.rs` | The code of `epoch-proto`, and how each field appears in JSON. |

mod api;

use std::fs;
use std::path::Path;

use anyhow::Result;

const CRATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates");

/// Writes generated files into the second folder, from the sources in the first.
type Generate = fn(&Path, &Path) -> Result<()>;

/// Each folder of generated files under `crates/`, with the function that generates its files.
const FOLDERS: [(&str, Generate); 2] = [
    ("epoch-proto/src/generated", api::generate),
    ("epochd-machine/src/stored/generated", generate_stored),
];

fn main() -> Result<()> {
    generate_into(Path::new(CRATES))
}

fn generate_into(crates: &Path) -> Result<()> {
    for (folder, generate) in FOLDERS {
        let out = crates.join(folder);
        fs::create_dir_all(&out)?;
        generate(&Path::new(CRATES).join("../proto"), &out)?;
    }
    Ok(())
}

/// Generates the messages that a node stores.
fn generate_stored(sources: &Path, out: &Path) -> Result<()> {
    let descriptors = protox::compile(["epochd/state/v1/state.proto"], [sources])?;
    Ok(prost_build::Config::new()
        .out_dir(out)
        .compile_fds(descriptors)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_committed_code_is_what_the_protos_generate() -> Result<()> {
        let fresh = tempfile::tempdir()?;
        generate_into(fresh.path())?;
        for (folder, _) in FOLDERS {
            for file in fs::read_dir(fresh.path().join(folder))? {
                let file = file?;
                let committed = Path::new(CRATES).join(folder).join(file.file_name());
                let is_current = fs::read(&committed).ok() == Some(fs::read(file.path())?);
                assert!(
                    is_current,
                    "{committed:?} is outdated: run `cargo run -p epochd-codegen`"
                );
            }
        }
        Ok(())
    }
}
