// What is reserved on a node, and what is used.

import { el, facts, jobLink, meter, missingNotice, notice, table } from './dom.js';
import { bytes, count, number, plural } from './format.js';
import { panel } from './panel.js';

const cores = n => number(Math.round(n * 1000) / 1000);
const known = (n, format) => (n === null || n === undefined ? el('span.muted', 'unknown') : format(n));

export function loadPanel(name) {
  const render = ({ reservations: r, used, jobs, omitted, notes, missing }) => {
    const resource = (title, key, format) => {
      const whole = r?.capacity[key];
      const share = n => [whole > 0 && meter(n / whole), ' ', format(n)];
      return el('div', el('h3', title), facts([
        ['Offered to tasks', known(whole, format)],
        ['Reserved', known(r?.reserved[key], share)],
        ['Lent to preemptible tasks', r?.lent[key] > 0 && format(r.lent[key])],
        ['Used by the jobs below', jobs.length > 0 && format(jobs.reduce((sum, j) => sum + j[key], 0))],
        ['Used by the whole machine', known(used[key], format)],
      ]));
    };
    return [
      missingNotice(missing),
      notes.map(note => notice('warn', note + '.')),
      el('div.resources', resource('CPU cores', 'cpu', cores), resource('Memory', 'memory', bytes)),
      jobs.length > 0 && table('Use by job', [
        ['Job', j => jobLink(j.job), 'label'],
        ['CPU cores used', j => known(j.cpu, cores), 'number'],
        ['Memory used', j => known(j.memory, bytes), 'number'],
      ], jobs),
      (r || omitted > 0) && el('div.pager',
        r && el('span', `${plural(r.tasks, 'task')} placed`,
          r.state !== 'up' && `; it gets no more while it is ${r.state}`),
        omitted > 0 && el('span', `${count(omitted)} jobs with less memory are not shown`)),
    ];
  };
  return panel({ title: 'Reserved and used', source: 'load', params: { name }, render, every: 10 });
}
