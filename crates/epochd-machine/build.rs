//! Compiles the stored messages with a pure Rust compiler, so that no protoc is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = "../../proto";
    let file = "epochd/state/v1/state.proto";
    println!("cargo::rerun-if-changed={root}/{file}");
    Ok(prost_build::compile_fds(protox::compile([file], [root])?)?)
}
