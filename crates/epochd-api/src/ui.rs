//! The page `/ui` on the admin listener: this node's view of the cluster, read-only.
//!
//! The node renders all HTML. The page's stream sends the same HTML once a second, however much has
//! changed, and the page's script patches it in. So a viewer costs the same on a busy cluster as on an
//! idle one, and nothing runs while nobody looks. All URLs are relative, so that a proxy may add a path
//! prefix.
//!
//! **Invariant: a sentence claims no more than the node has looked at.** If a filter, the viewer's
//! permissions or a limit has narrowed a list, the page says so, also when the list is empty.
//!
//! | File | Holds |
//! | --- | --- |
//! | `routes.rs`, `stream.rs` | The URLs and their security headers; the server-sent events. |
//! | `sign_in.rs`, `sign_ins.rs`, `access.rs` | How a browser presents a token; who is signed in; the permission that each page needs. |
//! | `selection.rs`, `content.rs` | Which scopes the viewer asks for and may read; which of the two pages that is. |
//! | `reading.rs` | For whom and when an update was read, and whether it may be out of date. |
//! | `overview.rs`, `handovers.rs` | The cluster's page; the latest changes of holder. |
//! | `scope.rs`, `timeline.rs` | A scope's page; fetching its past grants from the history. |
//! | `html.rs`, `text.rs` | Rendering, and errors as pages; how every name, number, time and duration is written. |
//! | `templates/`, beside `src/` | The HTML, style and script. |

mod access;
mod content;
mod handovers;
mod html;
mod overview;
mod reading;
mod routes;
mod scope;
mod selection;
mod sign_in;
mod sign_ins;
mod stream;
mod text;
mod timeline;

pub use self::routes::router;
