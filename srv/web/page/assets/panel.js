// A panel is a part of a view that reads its own data, so that one slow or failed answer holds up no other.

import { read, session } from './api.js';
import { el, empty, fill, keepingFocus, notice } from './dom.js';
import { time } from './format.js';

let view = new AbortController();

/** Stops the panels of the current view. */
export function leaveView() {
  view.abort();
  view = new AbortController();
}

/** The signal that ends with the current view. */
export function viewSignal() {
  return view.signal;
}

/** Most reads ask every node, so the larger the cluster, the rarer they are: once a minute for 20,000 nodes. */
function pause(seconds) {
  return Math.max(seconds * 1000, session.nodes * 3);
}

/** Resolves after ms, but only once the page is visible. It never does if signal ends first. */
function visibleAfter(ms, signal) {
  return new Promise(resolve => setTimeout(() => {
    if (signal.aborted) return;
    if (document.hidden) document.addEventListener('visibilitychange', resolve, { once: true, signal });
    else resolve();
  }, ms));
}

/**
 * Reads /ui/SOURCE with params, and shows what render makes of the data. It reads again every `every` seconds, unless
 * that is 0. After a failure the last data stays, below the reason. fallback may add to the text of a failure.
 * With `expected`, a refusal is no fault: it is shown as information, and takes the last data away.
 */
export function panel({ title, aside, source, params = {}, render, every = 5, fallback, bare = false, expected }) {
  const problem = el('div', { role: 'status' });
  const body = el('div', empty('Loading…'));
  const section = el(bare ? 'section' : 'section.card', { 'aria-busy': 'true', 'data-source': source },
    title && el('div.card-title', el('h2', title), aside), problem, body);
  const signal = view.signal;
  let shown = null, shownAt = 0, failure = null;

  function show(data) {
    fill(problem);
    failure = null;
    const text = JSON.stringify(data);
    const selection = getSelection();
    if (shown && !selection.isCollapsed && selection.containsNode(body, true)) return; // somebody is copying it
    shownAt = Date.now();
    if (text === shown) return;
    shown = text;
    const left = body.querySelector('.scroll')?.scrollLeft;
    const unfolded = body.querySelector('details')?.open;
    keepingFocus(body, () => fill(body, render(data)));
    if (unfolded) body.querySelector('details')?.toggleAttribute('open', true);
    if (left) body.querySelector('.scroll')?.scrollTo(left, 0);
  }

  function fail(error) {
    if (error.kind === 'refused') dispatchEvent(new Event('refused'));
    if (failure === error.message) return;
    failure = error.message;
    const refused = expected && error.kind === 'permission denied';
    if (refused) shown = null;
    if (!shown) fill(body);
    const age = shown && el('span.muted', ` Shown is the answer of ${time(shownAt)} UTC.`);
    const sentence = /[.?]$/.test(failure) ? failure : failure + '.';
    fill(problem, notice(refused || error.kind === 'not found' ? 'info' : 'bad', sentence, age), fallback?.(error));
  }

  (async () => {
    for (;;) {
      let data, error;
      try {
        data = await read(source, params, signal);
      } catch (e) {
        error = e;
      }
      if (signal.aborted) return;
      if (error) fail(error);
      else show(data);
      section.setAttribute('aria-busy', 'false');
      if (!every || error?.kind === 'invalid') return;
      await visibleAfter(pause(every), signal);
    }
  })();
  return section;
}
