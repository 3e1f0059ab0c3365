// The elements that views are made of. Strings always become text nodes; nothing here parses markup.

import { encode, session } from './api.js';
import { plural, someOf } from './format.js';

/** Makes an element from "tag.class.class", optional attributes, and children. Empty children are skipped. */
export function el(spec, ...rest) {
  const [tag, ...classes] = spec.split('.');
  const element = document.createElement(tag);
  if (classes.length) element.classList.add(...classes);
  if (rest[0]?.constructor === Object) {
    for (const [name, value] of Object.entries(rest.shift())) {
      if (present(value)) element.setAttribute(name, value);
    }
  }
  return fill(element, rest);
}

export function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter(present));
  return element;
}

function present(value) {
  return value !== null && value !== undefined && value !== false && value !== '';
}

export function address(view, params = {}) {
  return '#/' + view + encode(params);
}

export function link(text, view, params) {
  return el('a', { href: address(view, params) }, text);
}

export function nodeLink(name) {
  return name ? link(name, 'node', { name }) : '';
}

export function jobLink(name, task) {
  return name ? [link(name, 'job', { name }), present(task) && el('span.muted', '/' + task)] : '';
}

/** The heading of a view, with links to related views. */
export function heading(title, ...links) {
  return el('div.heading', el('h1', title), el('div.related', links));
}

const tones = new Map(Object.entries({
  good: ['up', 'running', 'held'],
  warn: ['draining', 'pending', 'placed', 'waiting', 'stopping', 'paused', 'warning', 'unknown', 'halted',
    'restarting'],
  bad: ['down', 'failed', 'critical', 'restart-loop', 'not-ready', 'runs-failing', 'lost'],
  done: ['succeeded'],
}).flatMap(([tone, words]) => words.map(word => [word, tone])));

export function badge(word) {
  return el('span.badge.' + (tones.get(word) ?? 'plain'), word);
}

export function meter(fraction) {
  const bar = el(fraction > 0.9 ? 'span.bad' : 'span');
  bar.style.width = Math.min(100, fraction * 100) + '%';
  return el('span.meter', { 'aria-hidden': 'true' }, bar);
}

export function notice(tone, ...children) {
  return el('p.notice.' + tone, children);
}

export function empty(...children) {
  return el('p.empty', children);
}

/** Names the nodes that did not answer. */
export function missingNotice({ names, count }) {
  return count > 0 && notice('warn', `No answer from ${someOf(names, count)}. What is shown may be incomplete.`);
}

/** The daemon's remarks on an answer, folded. */
export function remarks(notes) {
  return notes.length > 0 &&
    el('details.remarks', el('summary', `${plural(notes.length, 'note')} on this answer`), notes.map(n => el('p', n)));
}

/** Tells a caller what it is not shown. */
export function tokenNotice(what) {
  if (session.root || session.admin) return null;
  const how = session.user ? 'You see your own.' : 'Sign in to see them.';
  return notice('info', `${what} are only for their owners and root. ${how}`);
}

/** A table. A column is [title, cell, class]. */
export function table(label, columns, rows) {
  const head = columns.map(([title, , style]) => el('th', { scope: 'col', class: style }, title));
  const body = rows.map(row => el('tr', columns.map(([, cell, style]) => el('td', { class: style }, cell(row)))));
  return el('div.scroll', el('table', { 'aria-label': label }, el('thead', el('tr', head)), el('tbody', body)));
}

export function facts(pairs) {
  const known = pairs.filter(([, value]) => present(value));
  return el('dl.facts', known.map(([name, value]) => el('div', el('dt', name), el('dd', value))));
}

/** The line below a list: a summary, and links to the first and the next page. */
export function pager(summary, view, params, next) {
  const links = [
    params.from && link('First page', view, { ...params, from: '' }),
    next && link('Next page', view, { ...params, from: next }),
  ].filter(Boolean);
  return summary || links.length ? el('div.pager', el('span', summary), links) : null;
}

/**
 * A form whose fields are parameters of a view. A field has a name and a label, and may have a hint, `wide`,
 * `options` as [value, text] pairs, or `check`. Parameters in keep are passed on unchanged.
 */
export function filters(view, params, fields, { button = 'Search', keep = {} } = {}) {
  const form = el('form.filters', fields.map(field => control(field, params[field.name])),
    button && el('button.primary', { name: 'submit-button' }, button));
  form.addEventListener('submit', event => {
    event.preventDefault();
    const target = address(view, { ...keep, ...Object.fromEntries(new FormData(form)) });
    if (target === location.hash) dispatchEvent(new HashChangeEvent('hashchange'));
    else location.hash = target;
  });
  form.addEventListener('change', event => {
    if (event.target.matches('select, [type=checkbox]')) form.requestSubmit();
  });
  return form;
}

function control({ name, label, hint, wide, options, check }, value = '') {
  if (check) {
    return el('label.check', el('input', { type: 'checkbox', name, value: '1', checked: value && 'checked' }), label);
  }
  if (options) {
    const all = !value || options.some(([v]) => v === value) ? options : [...options, [value, value]];
    const select = el('select', { name }, all.map(([v, text]) => new Option(text, v, false, v === value)));
    return el('label', label, select);
  }
  const verbatim = { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' };
  return el(wide ? 'label.wide' : 'label', label, el('input', { name, value, placeholder: hint, ...verbatim }));
}

/** Runs change, which replaces what is in parent, and gives the focus back to the same link or field. */
export function keepingFocus(parent, change) {
  const key = element => element.getAttribute('href') ?? element.getAttribute('name');
  const alike = wanted => [...parent.querySelectorAll('[href], [name]')].filter(element => key(element) === wanted);
  const focused = document.activeElement;
  const wanted = parent.contains(focused) ? key(focused) : null;
  const position = wanted ? alike(wanted).indexOf(focused) : -1;
  change();
  const again = wanted ? alike(wanted)[position] : null;
  again?.focus({ preventScroll: true });
  if (again?.type === 'text') again.setSelectionRange(again.value.length, again.value.length);
  return Boolean(again);
}
