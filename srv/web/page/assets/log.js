// Log search.

import { el, empty, filters, heading, link, missingNotice, nodeLink, pager, remarks, tokenNotice } from './dom.js';
import { plural, time } from './format.js';
import { panel } from './panel.js';

const tones = { warn: 'warn', error: 'bad', crit: 'bad', alert: 'bad', emerg: 'bad' };

/** The log gives a task's standard error the level warn, whatever it says. */
export function level(r) {
  if (r.level === 'warn' && r.source.startsWith(`job:${r.job}/`)) {
    return el('span.muted', { title: 'Standard error, or a warning from /dev/log or about the task' }, 'stderr');
  }
  return el('span.' + (tones[r.level] ?? 'muted'), r.level);
}

function line(r) {
  return el('li',
    el('time.muted', { datetime: r.time, title: r.time }, time(r.time, true)),
    el('span', nodeLink(r.node)),
    el('span.source', { title: r.source }, r.job ? link(r.source, 'job', { name: r.job }) : r.source),
    level(r),
    el('span.message', r.message));
}

export function logPanel(params, { title, rows, every = 0 }) {
  const render = data => {
    const shown = data.records;
    const links = [
      params.until && link('Newest lines', 'log', { ...params, until: '', skip: '' }),
      data.older && link('Older lines', 'log', { ...params, ...data.older, follow: '' }),
    ];
    const hint = tokenNotice('Log lines');
    return [
      hint,
      missingNotice(data.missing),
      remarks(data.notes),
      shown.length ? el('ol.log', shown.map(line))
        : !hint && empty(title ? 'No lines in the last day.' : 'No line matches. Try a longer time, or fewer filters.'),
      !title && shown.length > 0 && pager([`${plural(shown.length, 'line')}, the newest first`, links], 'log', {}),
    ];
  };
  const asked = { ...params, since: params.since === 'all' ? '' : params.since, rows };
  return panel({ title, aside: link('Search', 'log', params), source: 'log', params: asked, render, every });
}

export function logView(given) {
  const params = { since: '1h', ...given };
  const spans = [['10m', '10 minutes'], ['1h', 'hour'], ['24h', 'day'], ['7d', 'week'], ['all', 'all that is kept']];
  const levels = [
    ['', 'any'], ['info', 'info or worse'], ['notice', 'notice or worse'], ['warn', 'warn or worse, and stderr'],
    ['error', 'error or worse'],
  ];
  return [
    heading('Log'),
    filters('log', params, [
      { name: 'grep', label: 'Message', hint: 'regular expression', wide: true },
      { name: 'job', label: 'Job' },
      { name: 'task', label: 'Task' },
      { name: 'node', label: 'Node' },
      { name: 'user', label: 'User' },
      { name: 'level', label: 'Level', options: levels },
      { name: 'since', label: 'In the last', options: spans },
      { name: 'follow', label: 'Follow', check: true },
    ]),
    logPanel(params, { every: params.follow ? 2 : 0 }),
  ];
}
