//! The program `epoch-gateway`.

fn main() -> std::process::ExitCode {
    epoch_gateway::run(epochd_version::version!())
}
