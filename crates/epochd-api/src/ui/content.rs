//! What a page shows: the overview, or one scope.

use crate::{AccessTarget, Api, Result};
use epoch_core::{Principal, Scope};

use crate::ui::access::{PAGE, SCOPE_PAGE};
use crate::ui::html::render;
use crate::ui::overview::Overview;
use crate::ui::scope::ScopePage;
use crate::ui::selection::Selection;
use crate::ui::timeline::Timeline;

/// The part of a page that the page's event stream keeps up to date.
pub(crate) enum Content {
    Overview(Selection),
    Scope(Scope, Box<Timeline>),
}

impl Content {
    /// Checks that the viewer may see the selected page. Returns the page's content, and the
    /// viewer's principal.
    pub(crate) async fn admit(
        api: &Api,
        selection: Selection,
    ) -> Result<(Option<Principal>, Self)> {
        let Some(scope) = selection.scope else {
            let caller = api.admit_locally(PAGE, AccessTarget::Nothing).await?;
            return Ok((caller, Self::Overview(selection)));
        };
        let target = AccessTarget::Scope(&scope);
        let caller = api.admit_locally(SCOPE_PAGE, target).await?;
        let timeline = Timeline::new(&api.node.watches, &scope, selection.page);
        Ok((caller, Self::Scope(scope, Box::new(timeline))))
    }

    pub(crate) async fn render(&mut self, api: &Api) -> Result<String> {
        match self {
            Self::Overview(selection) => render(&Overview::read(api, selection).await?),
            Self::Scope(scope, timeline) => render(&ScopePage::read(api, scope, timeline).await?),
        }
    }
}
