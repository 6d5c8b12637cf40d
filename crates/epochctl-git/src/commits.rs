//! Reads many commits with one process.

use crate::error::RepositoryError;
use crate::repository::Git;

#[derive(Clone)]
pub(crate) struct ReadCommit {
    pub(crate) id: String,
    pub(crate) parents: Vec<String>,
    /// The commit's time by the committer's clock, in seconds since 1970.
    pub(crate) committed_s: Option<u64>,
    pub(crate) message: String,
}

/// Reads the named commits, in order. The result is `None` for a name that is not a commit.
pub(crate) async fn read_commits(
    git: &Git,
    names: &[Option<&str>],
) -> Result<Vec<Option<ReadCommit>>, RepositoryError> {
    // Delimit each object in git's output with a random mark, which no pusher can put into a
    // commit. The output format prints the opening mark. For the closing mark, the mark is looked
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
    let mut commits = vec![None; names.len()];
    for (index, text) in found
        .split(&mark)
        .filter_map(|answer| answer.split_once(' '))
    {
        if let Some(slot) = index
            .parse()
            .ok()
            .and_then(|index: usize| commits.get_mut(index))
        {
            *slot = text.strip_prefix("commit ").and_then(parse);
        }
    }
    Ok(commits)
}

fn parse(commit: &str) -> Option<ReadCommit> {
    let (headers, message) = commit.split_once("\n\n")?;
    // The parents follow the id and the tree. Git ignores a parent line anywhere else.
    let parents = headers
        .lines()
        .skip(2)
        .map_while(|line| line.strip_prefix("parent "));
    let committer = headers.lines().find(|line| line.starts_with("committer "));
    Some(ReadCommit {
        id: headers.lines().next()?.to_owned(),
        parents: parents.map(str::to_owned).collect(),
        committed_s: committer.and_then(|line| line.rsplit(' ').nth(1)?.parse().ok()),
        message: message.to_owned(),
    })
}
