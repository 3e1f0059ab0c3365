// The attempts of tasks: how each has ended, and its last output.

import { session } from './api.js';
import { badge, el, empty, fill, heading, link, missingNotice, nodeLink, notice, remarks } from './dom.js';
import { duration, time } from './format.js';
import { level } from './log.js';
import { panel } from './panel.js';

const outputLines = 20;

function outputPanel(job, a, owner) {
  const iso = ms => (ms ? new Date(ms).toISOString() : '');
  const params = { job, task: a.task, node: a.node, since: iso(a.since), until: iso(a.until) };
  const line = r => el('li',
    el('time.muted', { datetime: r.time, title: r.time }, time(r.time, true)), level(r),
    el('span.message', r.source !== `job:${job}/${a.task}` && el('span.muted', r.source + ' '), r.message));
  const none = ({ missing }) => {
    if (!session.root && !session.admin && session.uid !== owner) {
      return notice('info', 'Output is only for the job’s owner and root.');
    }
    return !missing.count && empty('The log has no line of this attempt that you may read.');
  };
  const render = data => [
    missingNotice(data.missing),
    data.missing.count > 0 &&
      el('p.remarks', el('code', `/dc/jobs/${job}/log`), ' has the output of all attempts, also without that node.'),
    remarks(data.notes),
    data.older && el('p.remarks', link('Earlier lines', 'log', params)),
    data.records.length ? el('ol.log.output', data.records.toReversed().map(line)) : none(data),
    !a.placed && data.records.length > 0 &&
      el('p.remarks', 'The start of this attempt is not known, so the first lines may be of an earlier one.'),
  ];
  return panel({ source: 'log', params: { ...params, rows: outputLines }, render, every: 0, bare: true });
}

function summary(job, a, withTask) {
  const exit = a.exit !== null && a.reason !== `exit status ${a.exit}` && `exit status ${a.exit}`;
  const number = a.number ? `attempt ${a.number}` : 'an attempt';
  return el('summary',
    el('time.muted', time(a.ended || a.started || a.placed)),
    badge(a.state),
    el('span', withTask && [link(`task ${a.task}`, 'task', { name: job, task: a.task }), ', '], number, ' on ',
      nodeLink(a.node), a.started > 0 && a.ended > 0 && `, after ${duration(a.ended - a.started)}`),
    el('strong.reason', [...new Set([a.reason, exit, a.note])].filter(Boolean).join('; ')));
}

function changeRow(job, c) {
  const version = /^version (\d+)$/.exec(c.detail)?.[1];
  return el('li.change', el('time.muted', time(c.at)), badge(c.what),
    el('span.reason', version ? link(c.detail, 'spec', { name: job, version }) : c.detail));
}

/** The output of an attempt is read when it is unfolded. */
function attemptRow(job, a, owner, withTask) {
  const output = el('div');
  const details = el('details', summary(job, a, withTask), output);
  details.addEventListener('toggle', () => fill(output, details.open && outputPanel(job, a, owner)));
  return details;
}

/**
 * Returns a function that lists attempts between the changes of their job, and unfolds the latest failure. Rows are
 * kept from one answer to the next, so those that the user has unfolded stay so.
 */
function timeline(job, withTask) {
  let rows = new Map(), unfolded;
  const key = a => `${a.task} ${a.placed} ${a.ended}`;
  return ({ attempts, changes, owner }) => {
    rows = new Map(attempts.map(a => [key(a), rows.get(key(a)) ?? attemptRow(job, a, owner, withTask)]));
    const latest = rows.get(key(attempts.find(a => ['failed', 'lost'].includes(a.state)) ?? attempts[0]));
    if (latest !== unfolded) {
      unfolded?.removeAttribute('open');
      unfolded = latest;
      latest.open = true;
    }
    const entries = [
      ...attempts.map(a => [a.ended || Number.MAX_SAFE_INTEGER, el('li', rows.get(key(a)))]),
      ...changes.map(c => [c.at, changeRow(job, c)]),
    ];
    return el('ol.timeline', entries.sort(([a], [b]) => b - a).map(([, element]) => element));
  };
}

function bounds({ attempts, more, searched }, what) {
  if (more) return el('div.pager', `The latest ${attempts.length} ${what}`);
  return searched && el('div.pager', `The job’s events were searched back to ${time(searched)}. ` +
    `Earlier ${what} are not shown.`);
}

/** The latest failures of all tasks of a job. */
export function failurePanel(name) {
  const list = timeline(name, true);
  const render = data => [
    data.attempts.length ? list(data) : empty(`No ${data.searched ? 'recent ' : ''}attempt has failed.`),
    bounds(data, 'failures'),
  ];
  return panel({ title: 'Failures', source: 'failures', params: { name }, render, every: 10, expected: true });
}

export function taskView({ name = '', task = '0' }) {
  const list = timeline(name, false);
  const render = data => [
    data.attempts.length ? list(data) : empty('No attempt of this task is known.'),
    bounds(data, 'attempts'),
  ];
  // For a large job the answer takes a search of all its events, so it is not repeated by itself.
  const refresh = el('button', { type: 'button', name: 'refresh' }, 'Refresh');
  refresh.addEventListener('click', () => dispatchEvent(new HashChangeEvent('hashchange')));
  return [
    heading(['Task ', el('span.name', `${name}/${task}`)], link('Job', 'job', { name }),
      link('Log', 'log', { job: name, task }), link('Trace', 'trace', { job: name, task })),
    panel({ title: 'Attempts', aside: refresh, source: 'attempts', params: { name, task }, render, every: 0 }),
  ];
}
