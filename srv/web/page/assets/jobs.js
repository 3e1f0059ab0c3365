// The list of jobs, and one job with its tasks.

import { failurePanel } from './attempts.js';
import { jobButtons } from './control.js';
import { badge, el, empty, facts, filters, heading, jobLink, link, nodeLink, pager, table } from './dom.js';
import { count, duration, time } from './format.js';
import { logPanel } from './log.js';
import { panel } from './panel.js';
import { jobPlots, plotGrid } from './plots.js';
import { processPanel } from './processes.js';
import { specPanel } from './spec.js';

function taskCounts(j) {
  const states = ['running', 'pending', 'succeeded', 'failed'].filter(state => j[state]);
  return states.map(state => `${count(j[state])} ${state}`).join(', ');
}

/** A job with a problem is in the phase running, which alone would look good. */
function phase(j) {
  return badge(j.problem ?? j.phase);
}

export function jobsView(params) {
  const none = data => {
    if (data.next) return empty('None of the jobs searched so far matches. The next page searches on.');
    return params.q || params.from || params.mine ? empty('No job matches.')
      : empty('There are no jobs. Copy a script to ', el('code', '/dc/jobs/new'), ' to run one.');
  };
  const render = data => [
    data.jobs.length ? table('Jobs', [
      ['Job', j => jobLink(j.name), 'label'],
      ['Phase', phase],
      ['Type', j => j.type],
      ['Tasks', taskCounts],
      ['Owner', j => j.ownerName],
      ['Submitted', j => time(j.submitted)],
      ['Ended', j => time(j.ended)],
    ], data.jobs) : none(data),
    pager('', 'jobs', params, data.next),
  ];
  const fallback = error =>
    error.kind === 'unavailable' && empty(link('Show the tasks’ processes instead', 'processes', { tasks: 1 }));
  return [
    heading('Jobs'),
    filters('jobs', params, [
      { name: 'q', label: 'Name, phase or type', hint: 'web running', wide: true },
      { name: 'mine', label: 'Only mine', check: true },
    ]),
    panel({ source: 'jobs', params, render, fallback }),
  ];
}

/** The programs in before and sidecars of some tasks, or nothing if they have none. */
function programTable(tasks) {
  const programs = tasks.flatMap(t => t.programs?.map(p => ({ ...p, task: t.index })) ?? []);
  return programs.length > 0 && table('Programs', [
    ['Task', p => String(p.task), 'number'],
    ['Program', p => p.name, 'label'],
    ['Kind', p => p.kind],
    ['State', p => badge(p.state)],
    ['Ready', p => p.kind === 'sidecar' && (p.ready ? 'yes' : 'no')],
    ['Restarts', p => p.kind === 'sidecar' && String(p.restarts), 'number'],
    ['PID', p => p.pid > 0 && String(p.pid), 'number'],
    ['Reason', p => p.reason, 'text'],
  ], programs);
}

export function jobView(params) {
  const job = params.name ?? '';
  const render = ({ job: j, why, tasks, next, mayControl, tasksHidden }) => [
    facts([
      ['Phase', phase(j)],
      ['Type', j.type],
      ['Tasks', taskCounts(j)],
      ['Desired', count(j.desired)],
      ['Version', count(j.version)],
      ['Owner', j.ownerName],
      ['Submitted', time(j.submitted)],
      ['Ended', time(j.ended)],
    ]),
    mayControl && jobButtons(j),
    j.detail && el('pre.why', j.detail),
    why && el('pre.why', why.trimEnd()),
    tasks.length ? table('Tasks', [
      ['Task', t => link(String(t.index), 'task', { name: job, task: t.index }), 'number'],
      ['State', t => badge(t.state)],
      ['Node', t => nodeLink(t.node)],
      ...tasks.some(t => t.gpus) ? [['GPUs', t => t.gpus?.join(', ')]] : [],
      ['Attempt', t => t.attempt > 0 && link(String(t.attempt), 'task', { name: job, task: t.index }), 'number'],
      ['Version', t => t.attempt > 0 && String(t.version), 'number'],
      ['Started', t => time(t.started)],
      ['Ran for', t => t.took > 0 && duration(t.took), 'number'],
      ['Exit', t => t.exit, 'number'],
      ['Reason', t => t.reason, 'text'],
      ['Trace', t => t.started > 0 && link('Trace', 'trace', { job, task: t.index })],
    ], tasks) : empty(tasksHidden ? 'The policy hides the tasks.' : 'No task has been placed on a node.'),
    programTable(tasks),
    pager('', 'job', params, next),
  ];
  return [
    heading(['Job ', el('span.name', job)],
      link('Versions', 'spec', { name: job }),
      link('Log', 'log', { job }), link('Plots', 'plots', { job }), link('Traces', 'slow', { job })),
    panel({ source: 'job', params, render }),
    job && [
      failurePanel(job),
      specPanel(job),
      plotGrid(jobPlots(job, '15m').slice(0, 2)),
      processPanel({ job }, { title: 'Processes', rows: 10 }),
      logPanel({ job, since: '24h' }, { title: 'Latest log lines', rows: 10, every: 5 }),
    ],
  ];
}
