//! A record is a git object whose message holds the guard's data. This module writes records, and
//! reads many with one process.
//!
//! Invariant: every record that is pushed is a tag of the empty blob. A server's hooks see each
//! pushed ref, and a deploy hook that checks out a commit without files deletes the deployed files.
//! A tag of a blob has no tree, so git refuses to check it out.
//!
//! A tag never points to another tag. To send a chain of tags, a server with a bitmap index needs
//! memory in proportion to the square of the chain's length.

use crate::git::error::RepositoryError;
use crate::git::program::run;
use crate::git::repository::Git;

/// The author of all records.
const NAME: &str = "epochctl";
const EMAIL: &str = "epochctl@localhost";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// A tag of a blob.
    Tag,
    /// A commit without files. Before version 0.3.0, every record had this form.
    Commit,
    /// Any other object. Its message counts as empty.
    Other,
}

#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) id: String,
    pub(crate) form: Form,
    /// A commit's parents.
    pub(crate) parents: Vec<String>,
    /// A commit's time by the committer's clock, in seconds since 1970.
    pub(crate) committed_s: Option<u64>,
    pub(crate) message: String,
}

impl Record {
    /// `kind` is the object's type, and `target` is the type of what it tags.
    pub(crate) fn new(id: &str, kind: &str, target: &str, message: &str) -> Self {
        let (form, message) = match (kind, target) {
            ("tag", "blob") => (Form::Tag, message),
            ("commit", _) => (Form::Commit, message),
            _ => (Form::Other, ""),
        };
        Self {
            id: id.to_owned(),
            form,
            parents: Vec::new(),
            committed_s: None,
            message: message.to_owned(),
        }
    }
}

/// Writes a record that may be pushed, and returns its id.
pub(crate) async fn write_tag(git: &Git, message: &str) -> Result<String, RepositoryError> {
    let blob = git.text(&["hash-object", "-w", "--stdin"], "").await?;
    let now_s = epoch_os::clock::unix_ms() / 1_000;
    let tag = format!(
        "object {blob}\ntype blob\ntag epoch\ntagger {NAME} <{EMAIL}> {now_s} +0000\n\n{message}"
    );
    git.text(&["mktag"], &tag).await
}

/// Writes a record that version 0.2.0 can read and extend, and returns its id. Call this only in
/// the server's repository, where a ref can change without a push.
pub(crate) async fn write_commit(
    server: &Git,
    parent: Option<&str>,
    message: &str,
) -> Result<String, RepositoryError> {
    let tree = server.text(&["mktree"], "").await?;
    let mut command = server.command(&["-c", "i18n.commitEncoding=UTF-8", "commit-tree", &tree]);
    command.args(parent.iter().flat_map(|parent| ["-p", parent]));
    for role in ["AUTHOR", "COMMITTER"] {
        command.env(format!("GIT_{role}_NAME"), NAME);
        command.env(format!("GIT_{role}_EMAIL"), EMAIL);
    }
    run(command, message, None).await?.text()
}

/// Reads the named records, in order. The result is `None` for a name without an object.
pub(crate) async fn read_records(
    git: &Git,
    names: &[Option<&str>],
) -> Result<Vec<Option<Record>>, RepositoryError> {
    // Delimit each object in git's output with a random mark, which no pusher can put into an
    // object. The output format prints the opening mark. For the closing mark, the mark is looked
    // up as an object name, and git echoes it when it reports that the object is missing.
    let mark = uuid::Uuid::new_v4().to_string();
    let asked = names
        .iter()
        .enumerate()
        .filter_map(|(index, name)| Some(format!("{} {index}\n{mark}\n", (*name)?)));
    let format = format!("--batch={mark}%(rest) %(objecttype) %(objectname)");
    let found = git
        .text(
            &["cat-file", &format],
            &asked.into_iter().collect::<String>(),
        )
        .await?;
    let mut records = vec![None; names.len()];
    for (index, text) in found
        .split(&mark)
        .filter_map(|answer| answer.split_once(' '))
    {
        if let Some(slot) = index
            .parse()
            .ok()
            .and_then(|index: usize| records.get_mut(index))
        {
            *slot = parse(text);
        }
    }
    Ok(records)
}

/// Reads a record that must exist.
pub(crate) async fn read_record(git: &Git, id: &str) -> Result<Record, RepositoryError> {
    let found = read_records(git, &[Some(id)]).await?.pop().flatten();
    found.ok_or_else(|| RepositoryError::GitFailed {
        stderr: format!("the object {id} is missing"),
    })
}

/// Parses a line with an object's type and id, followed by the object.
fn parse(text: &str) -> Option<Record> {
    let (kind, text) = text.split_once(' ')?;
    let (id, object) = text.split_once('\n')?;
    let (headers, message) = object.split_once("\n\n").unwrap_or((object, ""));
    // A tag's type and a commit's parents follow the first line. Git ignores them anywhere else.
    let values = |prefix: &'static str| {
        let lines = headers.lines().skip(1);
        lines.map_while(move |line| line.strip_prefix(prefix))
    };
    let target = values("type ").next().unwrap_or_default();
    let committer = headers.lines().find(|line| line.starts_with("committer "));
    Some(Record {
        parents: values("parent ").map(str::to_owned).collect(),
        committed_s: committer.and_then(|line| line.rsplit(' ').nth(1)?.parse().ok()),
        ..Record::new(id, kind, target, message)
    })
}
