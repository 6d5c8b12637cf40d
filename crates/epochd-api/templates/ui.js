// Keeps the page current. The node sends the page's HTML once a second, and this script patches it into the DOM.

/** After this long without an event, the node counts as gone. A paused node does not close its connections. */
const SILENCE_MS = 4000;
const RETRY_MS = 2000;

/** @param {string} id */
function element(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no #${id}`);
  return found;
}

const content = element('content');
const pause = element('pause');
const url = content.dataset.events ?? '';
const title = document.title;
/** Reaches the other windows that show a page at this address. */
const windows = new BroadcastChannel('epochd');

/** @type {EventSource | undefined} */
let source;
let timer = 0;
let isPaused = false;

/**
 * Returns the node of an update that `patch` would turn `shown` into, unless it would replace or remove `shown`.
 * @param {Node} shown
 * @param {Node} update
 * @returns {Node | undefined}
 */
function counterpart(shown, update) {
  if (shown === content) return update;
  const parent = shown.parentNode;
  if (!parent) return undefined;
  const index = [...parent.childNodes].findIndex((sibling) => sibling === shown);
  const found = counterpart(parent, update)?.childNodes[index];
  return found?.nodeName === shown.nodeName ? found : undefined;
}

/**
 * Returns the section that must stay as it is, because the update would change what Enter opens.
 * @param {Node} update
 */
function sectionToKeep(update) {
  const link = document.activeElement;
  if (!(link instanceof HTMLAnchorElement) || !content.contains(link)) return null;
  const next = counterpart(link, update);
  const isSame = next instanceof Element && next.getAttribute('href') === link.getAttribute('href');
  return isSame ? null : link.closest('section');
}

/**
 * Makes the children of `shown` equal to those of `wanted`. Nodes stay in place where they can, so
 * that the focus, a selection and half-typed text survive.
 * @param {Node} shown
 * @param {Node} wanted
 * @param {Element | null} kept An element that is only marked.
 */
function patch(shown, wanted, kept) {
  const olds = [...shown.childNodes];
  const news = [...wanted.childNodes];
  for (const extra of olds.slice(news.length)) extra.remove();
  news.forEach((next, index) => {
    const old = olds.at(index);
    if (!old) {
      shown.appendChild(next);
    } else if (old === kept) {
      kept.classList.add('is-kept');
    } else if (old.nodeName !== next.nodeName) {
      old.replaceWith(next);
    } else if (old instanceof Element && next instanceof Element) {
      for (const name of old.getAttributeNames()) {
        if (!next.hasAttribute(name)) old.removeAttribute(name);
      }
      for (const { name, value } of next.attributes) {
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      }
      patch(old, next, kept);
    } else if (old.nodeValue !== next.nodeValue) {
      old.nodeValue = next.nodeValue;
    }
  });
}

/** @param {string} why Why the page is not live; empty if it is. */
function showState(why) {
  const { node = '', time = '' } = element('reading').dataset;
  const text = why && `${why} This is the state at ${time} UTC.`;
  if (element('stale').textContent !== text) element('stale').textContent = text;
  element('live').hidden = Boolean(why);
  document.body.classList.toggle('is-stale', Boolean(why));
  // Behind a load balancer, the updates may come from another node than the page did.
  element('node').textContent = `node ${node}`;
  const verdict = why ? 'not live' : element('verdict').classList[0].replace('-', ' ');
  document.title = `${verdict} · ${title.replace(/\d+$/, node)}`;
}

/** Loads the page again, for whoever is signed in now. The old content goes first, in case the node is slow. */
function startOver() {
  disconnect();
  // The node and another window both report a sign-out. A second reload during the first can crash Chromium's tab.
  if (content.hidden) return;
  content.hidden = true;
  location.reload();
}

function disconnect() {
  source?.close();
  clearTimeout(timer);
}

/** @param {string} why */
function retry(why) {
  disconnect();
  showState(`Not live: ${why}.`);
  timer = window.setTimeout(connect, RETRY_MS);
}

function expectEvent() {
  clearTimeout(timer);
  timer = window.setTimeout(retry, SILENCE_MS, 'this node does not answer');
}

/** An EventSource does not expose why it was refused, so this function repeats the request to get the status. */
async function explainRefusal() {
  const refused = source;
  const reply = await fetch(url, { method: 'HEAD' }).catch(() => undefined);
  if (source !== refused || isPaused) return;
  // After a 401 or 403, reloading shows the sign-in form.
  if (reply?.status === 401 || reply?.status === 403) startOver();
  else if (reply?.status === 429) retry('too many pages are open, or your rate limit is reached');
  else retry('this node does not answer');
}

function connect() {
  disconnect();
  // A paused page or a hidden tab keeps no stream open.
  if (isPaused || document.hidden) return;
  const opened = new EventSource(url);
  source = opened;
  expectEvent();
  opened.addEventListener('overview', (event) => {
    const wanted = document.createElement('template');
    wanted.innerHTML = String(event.data);
    // A new connection brings the browser's current cookie, which may be another viewer's.
    if (wanted.content.getElementById('reading')?.dataset.viewer !== element('viewer').textContent) {
      startOver();
      return;
    }
    patch(content, wanted.content, sectionToKeep(wanted.content));
    showState('');
    expectEvent();
  });
  opened.addEventListener('denied', startOver);
  opened.addEventListener('error', () => {
    if (opened.readyState === EventSource.CLOSED) void explainRefusal();
    else retry('this node does not answer');
  });
}

pause.hidden = false;
pause.addEventListener('click', () => {
  isPaused = !isPaused;
  pause.textContent = isPaused ? 'Resume' : 'Pause';
  if (isPaused) showState('Paused.');
  connect();
});
document.addEventListener('visibilitychange', () => {
  if (document.hidden) {
    // A hidden tab gets no updates. Its title must keep no verdict, and it is not live when it is shown again.
    if (!isPaused) showState('Not live.');
    document.title = title;
  }
  connect();
});
document.getElementById('sign-out')?.addEventListener('submit', () => {
  // Close the stream, because its end would start a reload, and so cancel the form's request.
  disconnect();
  showState('Signing out.');
  // Paused and hidden windows have no stream that the node could end. Tell them when the form has its reply.
  window.addEventListener('pagehide', () => {
    windows.postMessage('signed out');
  });
});
windows.addEventListener('message', startOver);
connect();
