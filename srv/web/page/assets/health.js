// The first view: is anything wrong?

import { address, badge, el, empty, link, meter, missingNotice, notice } from './dom.js';
import { bytes, count, someOf } from './format.js';
import { panel } from './panel.js';
import { clusterPlots, plotGrid } from './plots.js';

export function healthView() {
  return [
    el('h1.offscreen', 'Health'),
    panel({ source: 'health', render: summary, bare: true }),
    panel({ title: 'Alerts', source: 'alerts', render: alerts }),
    el('div.subheading', el('h2', 'The last 15 minutes'), link('More plots', 'plots')),
    plotGrid(clusterPlots('15m').slice(0, 4)),
  ];
}

function tile(name, value, detail, href) {
  return el(href ? 'a.tile' : 'div.tile', { href },
    el('span.muted', name), el('strong', value), el('span.muted', detail));
}

function summary(h) {
  const { tone, title, text } = h.banner;
  const others = Object.entries(h.states).filter(([state]) => state !== 'up').map(([s, n]) => `${count(n)} ${s}`);
  const used = h.diskTotal - h.diskFree;
  return el('div.summary',
    el('div.verdict.' + tone, el('strong', title), el('span', text)),
    tile('Nodes up', `${count(h.states.up ?? 0)} of ${count(h.nodes)}`, others.join(', ') || 'none down',
      address('nodes')),
    h.quorum
      ? tile('Groups serving', `${count(h.groups - h.leaderless)} of ${count(h.groups)}`,
        `${count(h.whole)} fully replicated`)
      : tile('Groups serving', 'Unknown', `of ${count(h.groups)}`),
    h.diskTotal > 0 &&
      tile(h.quorum ? 'Free on disks' : 'Free on this node', bytes(h.diskFree), meter(used / h.diskTotal)));
}

/** An action has its commands between backquotes. */
function action(text) {
  return text.split('`').map((part, i) => (i % 2 ? el('code', part) : part));
}

function alerts(data) {
  const item = a => el('li',
    badge(a.severity),
    el('div',
      el('p', el('strong', a.name), ' ', el('span.mono', someOf(a.subjects, a.count)), ': ', a.problem),
      el('p.muted', action(a.action))));
  const none = data.missing.count > 0
    ? 'No alerts from the nodes that answered.'
    : 'No alerts. Nothing needs your attention.';
  return [
    missingNotice(data.missing),
    data.groups.length ? el('ul.alerts', data.groups.map(item)) : empty(none),
    data.omitted > 0 && notice('info', `${count(data.omitted)} more are in /dc/metrics/alerts.`),
  ];
}
