//! The code that differs between Linux and macOS. No benchmark runs on macOS.

use std::time::Duration;

use anyhow::Result;

/// Returns the user and system time of all threads that a process has had. This uses the process's
/// CPU clock, because `/proc` has a resolution of only 10 ms.
#[cfg(target_os = "linux")]
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    use anyhow::Context as _;
    use nix::time::clock_getcpuclockid;
    use nix::unistd::Pid;
    let clock = clock_getcpuclockid(Pid::from_raw(pid.try_into()?));
    let time = clock.and_then(|clock| clock.now());
    Ok(time.with_context(|| format!("no process {pid}"))?.into())
}

#[cfg(target_os = "macos")]
pub(crate) fn cpu_time(_pid: u32) -> Result<Duration> {
    anyhow::bail!("reading another process's CPU time works only on Linux")
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_includes_threads_that_have_ended() {
        let own = || cpu_time(std::process::id()).unwrap();
        let enough = own() + Duration::from_millis(5);
        let work = std::thread::spawn(move || while own() < enough {});
        work.join().unwrap();
        assert!(own() >= enough);
    }
}
