//! Reads the current commit from git's own files, because `cargo install --git` also works on a
//! machine without the `git` program.

use std::fs;
use std::path::{Path, PathBuf};

/// The commit that is checked out.
#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) commit: String,
    /// The files to watch. They all exist, and at least one of them changes with each new commit or
    /// checkout.
    pub(crate) files: Vec<PathBuf>,
}

impl Head {
    /// Returns `None` if `root` is not the top folder of a checkout, or if the checkout stores its
    /// refs in git's reftable format. Parent folders are not searched: sources that were unpacked
    /// inside another repository must not get that repository's commit.
    pub(crate) fn of(root: &Path) -> Option<Self> {
        let mut own = root.join(".git");
        // In a linked worktree or a submodule, `.git` is a file that names the real folder.
        if let Some(link) = text_of(&own) {
            own = root.join(link.strip_prefix("gitdir: ")?);
        }
        // A linked worktree has its own HEAD, and shares the branches of the main checkout.
        let shared = own.join(text_of(&own.join("commondir")).unwrap_or_default());
        // Also watch the reflog. If the branch is only in `packed-refs`, it has no file of its own
        // to watch, but a new commit still changes the reflog.
        let mut files = vec![own.join("HEAD"), own.join("logs/HEAD")];
        let mut commit = text_of(&own.join("HEAD"))?;
        if let Some(branch) = commit.strip_prefix("ref: ") {
            let loose = shared.join(branch);
            commit = text_of(&loose).or_else(|| packed_commit(&shared, branch))?;
            files.push(loose);
        }
        files.retain(|file| file.is_file());
        let is_id = commit.len() >= 40 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_id.then_some(Self { commit, files })
    }
}

/// Looks a branch up in `packed-refs`, where `git gc` moves it.
fn packed_commit(git_folder: &Path, branch: &str) -> Option<String> {
    let packed = text_of(&git_folder.join("packed-refs"))?;
    let mut refs = packed.lines().filter_map(|line| line.split_once(' '));
    let (commit, _) = refs.find(|(_, name)| *name == branch)?;
    Some(commit.to_owned())
}

fn text_of(file: &Path) -> Option<String> {
    Some(fs::read_to_string(file).ok()?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

    /// Returns the commit, and the names of the watched files, in a folder with these files.
    fn head_in(files: &[(&str, &str)]) -> Option<(String, String)> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, format!("{text}\n")).unwrap();
        }
        let head = Head::of(root.path())?;
        let names = head.files.iter().map(|file| file.file_name().unwrap());
        let names: Vec<_> = names.map(|name| name.to_str().unwrap()).collect();
        Some((head.commit, names.join(" ")))
    }

    #[test]
    fn the_commit_is_found_detached_on_a_branch_packed_and_in_a_worktree() {
        let on_main = (".git/HEAD", "ref: refs/heads/main");
        let other = "f".repeat(40);
        let packed = format!("# pack-refs\n{other} refs/heads/main2\n{COMMIT} refs/heads/main");
        let outdated = format!("{other} refs/heads/main");
        let loose = (".git/refs/heads/main", COMMIT);
        let reflog = (".git/logs/HEAD", "");
        let worktree = [
            (".git", "gitdir: main/worktrees/w"),
            ("main/worktrees/w/HEAD", "ref: refs/heads/topic"),
            ("main/worktrees/w/commondir", "../.."),
            ("main/refs/heads/topic", COMMIT),
        ];
        for (files, watched) in [
            (&[(".git/HEAD", COMMIT)][..], "HEAD"),
            (
                &[on_main, loose, (".git/packed-refs", &outdated)],
                "HEAD main",
            ),
            (
                &[on_main, reflog, (".git/packed-refs", &packed)],
                "HEAD HEAD",
            ),
            (&worktree, "HEAD topic"),
        ] {
            assert_eq!(head_in(files), Some((COMMIT.into(), watched.into())));
        }
    }

    #[test]
    fn sources_without_a_readable_commit_have_none() {
        for files in [
            &[][..],
            &[(".git/HEAD", "ref: refs/heads/.invalid")],
            &[(".git/HEAD", "damaged")],
            &[(".git", "gitdir: /nowhere")],
        ] {
            assert_eq!(head_in(files), None);
        }
    }
}
