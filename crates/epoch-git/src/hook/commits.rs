//! Reads the commits that a push names.

use crate::error::RepositoryError;
use crate::repository::Git;

pub(super) struct ReadCommit {
    pub(super) id: String,
    pub(super) parents: Vec<String>,
    pub(super) message: String,
}

/// Reads them with one process. Anything that is no commit is `None`.
pub(super) async fn read_commits<const N: usize>(
    names: [Option<&str>; N],
) -> Result<[Option<ReadCommit>; N], RepositoryError> {
    // Each answer begins with a mark that no pusher can put into a commit.
    let mark = uuid::Uuid::new_v4().to_string();
    let asked = names
        .iter()
        .enumerate()
        .filter_map(|(index, name)| Some(format!("{} {index}\n", (*name)?)));
    let format = format!("--batch={mark}%(rest) %(objecttype) %(objectname)");
    let found = Git::default()
        .text(&["cat-file", &format], &String::from_iter(asked))
        .await?;
    Ok(std::array::from_fn(|index| {
        let commit = found
            .split_once(&format!("{mark}{index} commit "))?
            .1
            .split(&mark)
            .next()?;
        let (headers, message) = commit.split_once("\n\n")?;
        // After the id and the tree. Git ignores a parent that stands anywhere else.
        let parents = headers
            .lines()
            .skip(2)
            .map_while(|line| line.strip_prefix("parent "));
        Some(ReadCommit {
            id: headers.lines().next()?.to_owned(),
            parents: parents.map(str::to_owned).collect(),
            message: message.to_owned(),
        })
    }))
}
