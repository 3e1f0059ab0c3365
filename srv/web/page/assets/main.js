// Chooses the view from the address.

import { session, storedToken } from './api.js';
import { taskView } from './attempts.js';
import { el, empty, fill, heading, keepingFocus, link, notice } from './dom.js';
import { healthView } from './health.js';
import { jobsView, jobView } from './jobs.js';
import { logView } from './log.js';
import { nodesView, nodeView } from './nodes.js';
import { leaveView } from './panel.js';
import { plotsView } from './plots.js';
import { processesView } from './processes.js';
import { endSession, handleSignIn, identify, isLink, signInView } from './signin.js';
import { specView } from './spec.js';
import { storageView } from './storage.js';
import { slowView, traceView } from './traces.js';

/** The views by name, each with the section of the navigation that it belongs to. */
const views = new Map([
  ['', [healthView, '']],
  ['nodes', [nodesView, 'nodes']],
  ['node', [nodeView, 'nodes']],
  ['jobs', [jobsView, 'jobs']],
  ['job', [jobView, 'jobs']],
  ['task', [taskView, 'jobs']],
  ['spec', [specView, 'jobs']],
  ['storage', [storageView, 'storage']],
  ['processes', [processesView, 'processes']],
  ['plots', [plotsView, 'plots']],
  ['log', [logView, 'log']],
  ['slow', [slowView, 'slow']],
  ['trace', [traceView, 'slow']],
]);

const byId = id => document.getElementById(id);
const main = byId('view');
let failure = null; // why there is no session
let admitted = false;

function unknownView() {
  return [heading('No such page'), empty('Go to ', link('the cluster’s health', ''), '.')];
}

function failedView() {
  const again = el('button', { type: 'button' }, 'Try again');
  again.addEventListener('click', start);
  return [heading('No access to this node'), el('section.card', notice('bad', failure.message), empty(again))];
}

function route(event) {
  const [, name, query] = /^#?\/?([^?]*)\??(.*)$/.exec(location.hash);
  const [view, section] = failure ? [failedView] : !admitted ? [signInView] : views.get(name) ?? [unknownView];
  leaveView();
  const params = Object.fromEntries(new URLSearchParams(query));
  const stayed = keepingFocus(main, () => fill(main, view(params)));
  if (event && !stayed) {
    main.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  for (const a of document.querySelectorAll('nav a')) {
    a.setAttribute('aria-current', a.hash === '#/' + section ? 'page' : 'false');
  }
  document.title = main.querySelector('h1').textContent + ' · Missing OS';
}

async function start() {
  try {
    admitted = await identify();
    failure = null;
    fill(byId('about'), admitted &&
      `Served by ${session.node} · cluster ${session.cluster} · dcd ${session.version} · times are UTC`);
  } catch (error) {
    failure = error;
  }
  route();
}

function clear() {
  leaveView();
  fill(main);
}

handleSignIn(clear, start);
addEventListener('refused', () => {
  if (!storedToken()) return;
  endSession();
  clear();
  start();
});
await start();
addEventListener('hashchange', event => {
  if (!isLink()) return route(event);
  byId('dialog').close();
  clear();
  start();
});
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => route()); // plots are drawn in its colors
