//! The text that `epochd`, `epochctl` and `epoch-gateway` print for `--version`.
//!
//! This crate is a macro and not a build script, so that a new commit recompiles only the targets
//! that call the macro. A build script would also recompile the library in each program's package.
//! Call [`version!`] only from a program's `main.rs`.
//!
//! | File | Holds |
//! | --- | --- |
//! | `checkout.rs` | Reading the current commit from a git checkout. |

mod checkout;

use std::path::Path;

use proc_macro::TokenStream;

use crate::checkout::Head;

/// How many hexadecimal digits of the commit's id are shown.
const COMMIT_DIGITS: usize = 10;

/// Expands to a `&'static str` such as `"0.3.0 (0123456789)"`: the workspace's version, and the
/// commit that is checked out. Uncommitted changes are not marked. If the sources are not a git
/// checkout, the text is the version alone.
///
/// The packaging scripts read the version as the second word that `--version` prints.
#[proc_macro]
pub fn version(_input: TokenStream) -> TokenStream {
    let mut text = env!("CARGO_PKG_VERSION").to_owned();
    let mut code = String::new();
    // Cargo sets this variable to the calling package, which is `crates/NAME` in the workspace.
    let package = std::env::var_os("CARGO_MANIFEST_DIR");
    if let Some(head) = package.and_then(|package| Head::of(&Path::new(&package).join("../.."))) {
        text += &format!(" ({:.COMMIT_DIGITS$})", head.commit);
        // Cargo recompiles the caller when an included file changes. The bytes are unused, so they
        // are not stored in the program.
        for file in head.files.iter().filter_map(|file| file.to_str()) {
            code += &format!("const _: &[u8] = include_bytes!({file:?});");
        }
    }
    let expression = format!("{{ {code} {text:?} }}");
    expression.parse().expect("the strings are escaped")
}
