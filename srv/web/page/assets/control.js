// The buttons that change a job. Each asks first.

import { Failure, request } from './api.js';
import { el, fill, notice } from './dom.js';
import { viewSignal } from './panel.js';

/** The commands of a job's ctl file: the verb, the button, what it does, and the field of its number. */
function commands(job) {
  const tasks = { label: 'Tasks', value: job.desired, min: 0, required: 'required' };
  const version = { label: 'Version, if not the previous one', min: 1, max: job.version };
  return [
    ['stop', 'Stop', 'Its tasks get their stop signal, and are killed if they outlast their grace period.'],
    ['restart', 'Restart', 'Its tasks are stopped and started again.'],
    ['scale', 'Scale', 'Tasks are started or stopped until it has this many.', tasks],
    job.version > 1 && ['rollback', 'Roll back', `It returns from version ${job.version} to an earlier spec.`, version],
  ].filter(Boolean);
}

async function send(form) {
  const answer = await request('ui/control', { form });
  if (answer.error) throw new Failure(answer.error, answer.kind);
}

/** The dialog is outside of the view, whose panels are redrawn while it is open. */
function ask(job, [verb, title, effect, field]) {
  const { label, ...attributes } = field ?? {};
  const number = field && el('input', { type: 'number', name: 'number', autofocus: 'autofocus', ...attributes });
  const problem = el('div', { role: 'alert' });
  const cancel = el('button', { type: 'button' }, 'Cancel');
  const confirm = el('button.primary', title);
  const form = el('form',
    el('h2', { id: 'control-title' }, title, ' ', el('span.name', job.name), '?'), el('p', effect),
    field && el('label', label, number), problem, el('div.buttons', cancel, confirm));
  const dialog = el('dialog.control', { 'aria-labelledby': 'control-title' }, form);
  const view = viewSignal();
  cancel.addEventListener('click', () => dialog.close());
  dialog.addEventListener('close', () => dialog.remove());
  view.addEventListener('abort', () => dialog.close());
  form.addEventListener('submit', async event => {
    event.preventDefault();
    confirm.disabled = true; // a second rollback would undo the first
    try {
      await send({ name: job.name, verb, number: number?.value ?? '' });
      dialog.close();
      if (!view.aborted) dispatchEvent(new HashChangeEvent('hashchange')); // shows the job as it is now
    } catch (error) {
      fill(problem, notice('bad', error.message));
      confirm.disabled = false;
    }
  });
  document.body.append(dialog);
  dialog.showModal();
  number?.select();
}

export function jobButtons(job) {
  return el('div.commands', commands(job).map(command => {
    const button = el('button', { type: 'button', name: command[0] }, command[1]);
    button.addEventListener('click', () => ask(job, command));
    return button;
  }));
}
