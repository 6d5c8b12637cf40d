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

/** @type {EventSource | undefined} */
let source;
let timer = 0;
let isPaused = false;
let updated = new Date();

/**
 * Makes the children of `shown` equal to those of `wanted`. Nodes stay in place where they can, so
 * that the focus, a selection and half-typed text survive.
 * @param {Node} shown
 * @param {Node} wanted
 */
function patch(shown, wanted) {
  const olds = [...shown.childNodes];
  const news = [...wanted.childNodes];
  for (const extra of olds.slice(news.length)) extra.remove();
  news.forEach((next, index) => {
    const old = olds.at(index);
    if (!old) {
      shown.appendChild(next);
    } else if (old.nodeName !== next.nodeName) {
      old.replaceWith(next);
    } else if (old instanceof Element && next instanceof Element) {
      for (const name of old.getAttributeNames()) {
        if (!next.hasAttribute(name)) old.removeAttribute(name);
      }
      for (const { name, value } of next.attributes) {
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      }
      patch(old, next);
    } else if (old.nodeValue !== next.nodeValue) {
      old.nodeValue = next.nodeValue;
    }
  });
}

/** @param {string} why Why the page is not live; empty if it is. */
function showState(why) {
  const text = why && `${why} This is the state at ${updated.toLocaleTimeString()}.`;
  if (element('stale').textContent !== text) element('stale').textContent = text;
  element('live').hidden = Boolean(why);
  document.body.classList.toggle('is-stale', Boolean(why));
  document.title = `${why ? 'not live' : element('verdict').className} · ${title}`;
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
  if (reply?.status === 401 || reply?.status === 403) location.reload();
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
    patch(content, wanted.content);
    updated = new Date();
    showState('');
    expectEvent();
  });
  opened.addEventListener('denied', () => {
    disconnect();
    location.reload();
  });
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
  // Reset a hidden tab's title. It gets no updates, so it would keep showing an outdated verdict.
  if (document.hidden) document.title = title;
  connect();
});
connect();
