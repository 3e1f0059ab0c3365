// The spec of a job, and the differences between its versions.

import { el, empty, filters, heading, link, notice } from './dom.js';
import { plural } from './format.js';
import { panel } from './panel.js';

const tones = { '+': 'good', '-': 'bad', '@': 'muted', '\\': 'muted' };

/** Text that scrolls if it is long. */
function listing(label, content) {
  return el('pre.listing', { role: 'region', 'aria-label': label, tabindex: '0' }, content);
}

/** Marks the words of a line that the other line lacks. A stored spec has all of `env` on one line. */
function marked(line, other) {
  const words = text => text.slice(1).split(/([\s,:"[\]{}]+)/);
  const [own, theirs] = [words(line), words(other)];
  const most = Math.min(own.length, theirs.length);
  let head = 0, tail = 0;
  while (head < most && own[head] === theirs[head]) head++;
  while (head + tail < most && own.at(-1 - tail) === theirs.at(-1 - tail)) tail++;
  const part = (from, to) => own.slice(from, to).join('');
  return [line[0] + part(0, head), el('mark', part(head, own.length - tail)), part(own.length - tail)];
}

/** Where some lines are replaced by as many, it gives the counterpart of each by position. */
function counterparts(diff) {
  const others = new Map();
  for (const run of diff.map(line => line[0]).join('').matchAll(/(-+)(\+*)/g)) {
    const n = run[1].length;
    for (let i = run.index; n === run[2].length && i < run.index + n; i++) {
      others.set(i, diff[i + n]).set(i + n, diff[i]);
    }
  }
  return others;
}

function difference({ version, against, diff, omitted }) {
  const others = counterparts(diff);
  const lines = diff.map((line, i) =>
    el('div', { class: tones[line[0]] }, others.has(i) ? marked(line, others.get(i)) : line));
  return [
    el('h3', `Changes from version ${against} to ${version}`),
    diff.length ? listing('Changes', lines) : el('p.remarks', 'Both versions have the same text.'),
    omitted > 0 && notice('info', `${plural(omitted, 'more line is', 'more lines are')} not shown.`),
  ];
}

/** A version never changes, so it is read once. */
function textPanel(name, version, against) {
  const render = spec => [
    spec.against && difference(spec),
    el('h3', `Version ${spec.version}`),
    listing('Spec', spec.text),
  ];
  return panel({ source: 'spec', params: { name, version, against }, render, every: 0, bare: true });
}

function previous(numbers, version) {
  return numbers.findLast(n => n < version);
}

/** The latest version, and how it differs from the one before. */
export function specPanel(name) {
  return panel({
    title: 'Spec', aside: link('All versions', 'spec', { name }), source: 'versions', params: { name },
    render: ({ latest, numbers }) => textPanel(name, latest, previous(numbers, latest)), every: 10, expected: true,
  });
}

export function specView({ name = '', version: chosen, against }) {
  const render = ({ latest, numbers }) => {
    const version = chosen || latest;
    const options = numbers.toReversed().map(n => [String(n), n === latest ? `${n} (latest)` : String(n)]);
    return [
      numbers.length > 1 ? filters('spec', { version: String(version), against }, [
        { name: 'version', label: 'Version', options },
        { name: 'against', label: 'Compared with', options: [['', 'the one before'], ...options] },
      ], { button: '', keep: { name } }) : empty('There is no other version to compare with.'),
      textPanel(name, version, against || previous(numbers, version)),
    ];
  };
  return [
    heading(['Versions of ', el('span.name', name)], link('Job', 'job', { name })),
    panel({ source: 'versions', params: { name }, render, every: 0, expected: true }),
  ];
}
