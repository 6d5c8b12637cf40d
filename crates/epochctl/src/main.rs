//! The program `epochctl`. Its code is a library, so that the fuzz targets can call its parsers.

fn main() -> std::process::ExitCode {
    epochctl::main()
}
