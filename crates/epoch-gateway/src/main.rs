//! The program `epoch-gateway`.

use epochd_features as _;

fn main() -> std::process::ExitCode {
    epoch_gateway::run(epochd_version::version!())
}
