// Processes of the cluster, a node or a job.

import { el, empty, filters, heading, jobLink, link, missingNotice, nodeLink, pager, table } from './dom.js';
import { bytes, count, plural, time } from './format.js';
import { panel } from './panel.js';

export function processPanel(params, { title, rows = Infinity } = {}) {
  const sortable = (text, sort) => {
    const chosen = (params.sort || 'cpu') === sort;
    return title ? text : link(chosen ? el('strong', text) : text, 'processes', { ...params, sort });
  };
  const render = data => {
    const shown = data.processes.slice(0, rows);
    const summary = shown.length < data.total ? `The first ${shown.length} of ${count(data.total)} processes`
      : plural(data.total, 'process', 'processes');
    return [
      missingNotice(data.missing),
      shown.length ? [table('Processes', [
        [sortable('Node', 'node'), p => nodeLink(p.node)],
        [sortable('PID', 'pid'), p => String(p.pid), 'number'],
        [sortable('User', 'user'), p => p.user],
        [sortable('Job', 'job'), p => jobLink(p.job, p.task), 'label'],
        ...shown.some(p => p.program) ? [['Program', p => p.program]] : [],
        [sortable('State', 'state'), p => p.state],
        [sortable('Mean CPU', 'cpu'), p => p.cpu.toFixed(1) + '%', 'number'],
        [sortable('Memory', 'rss'), p => bytes(p.rss), 'number'],
        [sortable('Started', 'started'), p => time(p.started)],
        [sortable('Command', 'command'), p => el('span.clamp', { title: p.command }, p.command), 'text mono'],
      ], shown), pager(summary, 'processes', {})] : empty(title ? 'No process is running.' : 'No process matches.'),
    ];
  };
  const aside = link('Search and sort', 'processes', params);
  return panel({ title, aside, source: 'processes', params, render, every: 10 });
}

export function processesView(params) {
  return [
    heading('Processes'),
    filters('processes', params, [
      { name: 'grep', label: 'Command', hint: 'regular expression', wide: true },
      { name: 'job', label: 'Job' },
      { name: 'node', label: 'Node' },
      { name: 'user', label: 'User' },
      { name: 'tasks', label: 'Only tasks', check: true },
    ], { keep: { sort: params.sort } }),
    processPanel(params),
  ];
}
