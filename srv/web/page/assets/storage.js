// What the cluster stores, and where.

import { badge, el, empty, filters, heading, jobLink, meter, missingNotice, nodeLink, notice, table } from './dom.js';
import { bytes, count, duration, plural, time } from './format.js';
import { panel } from './panel.js';

const units = { data: 'file', kv: 'row', topics: 'message' };
const oldBackup = 2 * 86400_000; // as for `dcctl doctor`

function treeTile(t) {
  const detail = [plural(t.items, units[t.tree]), t.free !== undefined && `${bytes(t.free)} free`];
  const [value, remark] = t.unknown ? ['Unknown', 'The nodes did not answer in time']
    : [bytes(t.bytes), t.partial ? 'Some groups do not answer, so this may be old' : detail.filter(Boolean).join(', ')];
  return el('div.tile', el('span.muted', '/dc/' + t.tree), el('strong', value), el('span.muted', remark));
}

function backupTile({ backup, age }) {
  const [value, detail] = backup ? [`${duration(Math.floor(age / 1000) * 1000 || 1000)} ago`, `at ${time(backup)} UTC`]
    : ['None', ['Run ', el('code', 'dcctl backup create')]];
  return el('div.tile', el('span.muted', 'Last backup'),
    el('strong', !backup || age > oldBackup ? el('span.warn', value) : value), el('span.muted', detail));
}

function space(data) {
  return [
    missingNotice(data.missing),
    data.hidden && notice('info', 'The policy hides the metrics of some nodes from you. Their disks, and the parts ' +
      'of tables and topics that they lead, are left out.'),
    el('div.tiles', data.trees.map(treeTile), data.backup !== null && backupTile(data)),
  ];
}

function codeCard({ code, lines }) {
  const title = `Erasure code ${code}`;
  return el('section.card', el('div.card-title', el('h2', title)), table(title, [
    ['Blocks', line => line.label],
    ['State', line => el(line.warn ? 'span.warn' : 'span', line.text), 'sentence'],
  ], lines));
}

function lags(topic) {
  const groups = topic.groups.map(g => el('span.tag', g.name, ' ', el('strong', count(g.lag))));
  return groups.length ? [groups.flatMap(g => [g, ' ']), topic.more > 0 && `and ${count(topic.more)} more`]
    : el('span.muted', 'no consumer group');
}

const working = cell => d => !d.failed && cell(d);

/** The lists: the title, which is also the source, what to say if there is nothing, and the columns. */
const lists = [
  ['Disks', 'No disk has been measured on a node that you may see.', [
    ['Node', d => nodeLink(d.node)],
    ['Directory', d => el('span.mono', d.dir), 'text'],
    ['State', d => badge(d.failed ? 'failed' : 'up')],
    ['Blocks', working(d => bytes(d.used)), 'number'],
    ['Free for blocks', working(d => bytes(d.free)), 'number'],
    ['Size', working(d => d.size > 0 && [meter(1 - d.free / d.size), ' ', bytes(d.size)]), 'number'],
  ]],
  ['Tables', 'There is no table that you may read.', [
    ['Table', t => el('span.name', t.name), 'text'],
    ['Rows', t => count(t.items), 'number'],
    ['Size', t => bytes(t.bytes), 'number'],
  ]],
  ['Topics', 'There is no topic that you may read.', [
    ['Topic', t => el('span.name', t.name), 'text'],
    ['Messages', t => count(t.items), 'number'],
    ['Size', t => bytes(t.bytes), 'number'],
    ['Lag of each consumer group', lags, 'text'],
  ]],
  ['Volumes', 'There is no exclusive or local volume that you may see.', [
    ['Volume', v => el('span.mono', v.name), 'text'],
    ['Type', v => v.type],
    ['Owner', v => v.ownerName],
    ['State', v => badge(v.state)],
    ['Task', v => jobLink(v.job, v.task), 'label'],
    ['Node', v => nodeLink(v.node)],
  ]],
];

export function storageView(params) {
  const list = ([title, none, columns]) => panel({
    title, source: title.toLowerCase(), params, every: 10,
    render: data => [
      title === 'Disks' && missingNotice(data.missing), // without a quorum, a session gets only this list
      data.rows.length ? table(title, columns, data.rows) : empty(params.q ? 'None matches.' : none),
      data.more && notice('info', 'There are more. Search to see them.'),
    ],
  });
  return [
    heading('Storage'),
    panel({ source: 'space', render: space, every: 10, bare: true }),
    panel({ source: 'codes', render: codes => codes.map(codeCard), every: 10, bare: true }),
    filters('storage', params, [{ name: 'q', label: 'Name of a node, disk, table, topic or volume', wide: true }]),
    lists.map(list),
  ];
}
