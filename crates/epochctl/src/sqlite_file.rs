//! Opens the SQLite file of a guard or a ledger, which other programs may be using.

use std::error::Error;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use reqwest::Url;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use crate::args::Globals;

/// Opens the database read-only. In WAL mode, even a reader creates the files `-wal` and `-shm`, which
/// could lock the database's owner out. If either file is missing, no other process has the database
/// open, so it is read without creating them.
pub(crate) fn open_to_read(cli: &Globals, path: &Path) -> Result<Connection, Box<dyn Error>> {
    let path = path.canonicalize()?;
    let is_wal = header(&path)?[19] == 2;
    let lacks = |end| is_wal && !Path::new(&format!("{}{end}", path.display())).exists();
    let (options, locking) = match (lacks("-wal"), lacks("-shm")) {
        (true, _) => ("immutable=1", "NORMAL"),
        // These options keep the WAL's index in memory, and take no lock.
        (false, true) => ("vfs=unix-none", "EXCLUSIVE"),
        (false, false) => ("", "NORMAL"),
    };
    let url = Url::from_file_path(&path).map_err(|()| "its path is not absolute")?;
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    let connection = Connection::open_with_flags(format!("{url}?{options}"), flags)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.busy_timeout(cli.deadline.min(crate::args::TTL_MAX))?;
    connection.pragma_update(None, "locking_mode", locking)?;
    Ok(connection)
}

/// Opens an existing database for writing. It never creates a database, because with a mistyped path,
/// the settings would go into a new file that no writer reads.
pub(crate) fn open_to_write(cli: &Globals, path: &Path) -> Result<Connection, Box<dyn Error>> {
    let path = path.canonicalize()?;
    header(&path)?;
    let connection = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    connection.busy_timeout(cli.deadline.min(crate::args::TTL_MAX))?;
    Ok(connection)
}

fn header(path: &Path) -> Result<[u8; 20], Box<dyn Error>> {
    let mut header = [0; 20];
    if !path.is_file()
        || File::open(path)?.read(&mut header)? == 0
        || !header.starts_with(b"SQLite")
    {
        return Err("it is not a SQLite database".into());
    }
    Ok(header)
}
