// The list of nodes, and one node.

import { quote } from './api.js';
import {
  badge, el, empty, facts, filters, heading, jobLink, link, meter, nodeLink, notice, pager, table,
} from './dom.js';
import { bytes, count, plural, time } from './format.js';
import { loadPanel } from './load.js';
import { panel } from './panel.js';
import { nodePlots, plotGrid } from './plots.js';
import { processPanel } from './processes.js';

function quorumNotice(data) {
  return !data.quorum && notice('warn', 'No leader answers, so this is only what this page’s node knows.');
}

function disk(n) {
  if (!n.diskTotal) return '';
  return [meter(1 - n.diskFree / n.diskTotal), ` ${bytes(n.diskFree)} free`];
}

function labels(n) {
  return n.labels.length ? n.labels.map(label => [el('span.tag', label), ' ']) : '';
}

export function nodesView(params) {
  const render = data => [
    quorumNotice(data),
    data.nodes.length ? table('Nodes', [
      ['Node', n => nodeLink(n.name)],
      ['State', n => badge(n.state)],
      ['Address', n => n.address, 'mono'],
      ['Version', n => n.version],
      ['Disk', disk],
      ['Replicas', n => data.quorum && count(n.replicas), 'number'],
      ['Leads', n => data.quorum && count(n.leaders), 'number'],
      ['Labels', labels, 'text'],
    ], data.nodes) : empty('No node matches.'),
    pager(data.total > 0 && plural(data.total, 'node'), 'nodes', params, data.next),
  ];
  return [
    heading('Nodes'),
    filters('nodes', params, [{ name: 'q', label: 'Name, state, address or label', hint: 'down rack=r1', wide: true }]),
    panel({ source: 'nodes', params, render }),
  ];
}

function gpus({ total, held }) {
  return total > 0 && el('section.card', [
    facts([['GPUs', `${count(held.length)} of ${count(total)} held`]]),
    held.length > 0 && table('GPUs', [
      ['GPU', g => String(g.number), 'number'],
      ['Job', g => jobLink(g.job), 'label'],
      ['Task', g => String(g.task), 'number'],
      ['Owner', g => g.ownerName],
      ['Since', g => time(g.since)],
    ], held),
  ]);
}

export function nodeView({ name = '' }) {
  const render = ({ quorum, nodes: [n] }) => [
    quorumNotice({ quorum }),
    facts([
      ['State', badge(n.state)],
      ['Address', n.address],
      ['Version', n.version],
      ['Disk', disk(n)],
      ['Replicas', quorum && count(n.replicas)],
      ['Leads', quorum && plural(n.leaders, 'group')],
      ['Blocks', quorum && count(n.blocks)],
      ['Labels', labels(n)],
    ]),
    n.notes.map(note => notice('warn', note)),
  ];
  return [
    heading(['Node ', el('span.name', name)],
      link('Log', 'log', { node: name }), link('Plots', 'plots', { node: name }),
      link('Traces', 'slow', { node: name })),
    panel({ source: 'node', params: { name }, render }),
    loadPanel(name),
    panel({ source: 'gpus', params: { name }, render: gpus, bare: true }),
    plotGrid(nodePlots(`{node=${quote(name)}}`, '15m').slice(0, 2)),
    processPanel({ node: name }, { title: 'Processes', rows: 20 }),
  ];
}
