// Signs in with a link or with root's token, and signs out.

import { read, request, session, storedToken, storeToken } from './api.js';
import { el, empty, fill, heading, notice } from './dom.js';

const byId = id => document.getElementById(id);

/** How one can sign in on this node. */
let ways = {};
/** What the user should know about the last sign-in or sign-out. */
let problem = null;

/** Tells whether the address has something to sign in with. */
export function arrivesToSignIn() {
  return location.hash.startsWith('#/signin?');
}

/** Signs in with what the address has, and takes that out of the address and the history. */
async function arrive() {
  const code = new URLSearchParams(location.hash.split('?')[1]).get('code') ?? '';
  history.replaceState(null, '', location.pathname + '#/');
  storeToken((await request('signin/link', { form: { code } })).token);
}

async function readSession() {
  if (storedToken()) {
    try {
      return await read('session', {});
    } catch (error) {
      if (error.kind !== 'refused') throw error;
      endSession();
    }
  }
  return ways.required ? null : read('session', {});
}

/** Forgets a token that the node refuses. */
export function endSession() {
  storeToken(null);
  problem ??= 'You have been signed out: the session has ended, or the node has another token.';
}

/** Finds out who the caller is. It returns false if the node shows nothing to that caller, or throws a Failure. */
export async function identify() {
  let known = null;
  try {
    if (arrivesToSignIn()) await arrive().catch(error => problem = error.message);
    ways = await request('signin');
    known = await readSession();
    return known !== null;
  } finally {
    Object.assign(session, { root: false, user: '', uid: null, admin: false }, known);
    const name = session.user || (session.root && 'root');
    fill(byId('who'), name || 'Not signed in');
    fill(byId('sign'), name ? 'Sign out' : 'Sign in').hidden = !ways.token && !ways.link;
    fill(byId('sign-problem'), problem && notice('bad', problem));
    problem = null;
    byId('by-link').hidden = !ways.link;
    byId('by-token').hidden = byId('submit').hidden = !ways.token;
  }
}

/** The only view of a caller who must sign in. */
export function signInView() {
  const button = el('button.primary', { type: 'button' }, 'Sign in');
  button.addEventListener('click', () => byId('dialog').showModal());
  const offer = ways.token || ways.link ? button : 'Use the page of a full member.';
  return [heading('Sign in'),
    el('section.card', notice('info', 'This node shows the cluster only to users who have signed in.'), empty(offer))];
}

function refuse(error) {
  fill(byId('refused'), error.message).hidden = false;
}

async function useToken() {
  const token = byId('token').value.trim();
  if (!/^[!-~]+$/.test(token)) throw new Error('The token is wrong'); // it would not fit into a header
  await read('session', {}, null, token);
  storeToken(token);
  byId('dialog').close();
}

async function signOut() {
  const token = storedToken();
  storeToken(null);
  if (!session.user) return;
  await request('signout', { form: {}, token }).catch(error =>
    problem = `This tab has forgotten its session, but the node could not end it. ${error.message}`);
}

/** Makes the buttons work. leave is called before the caller changes, and restart afterwards. */
export function handleSignIn(leave, restart) {
  byId('sign').addEventListener('click', () => {
    if (!session.root && !session.user) return byId('dialog').showModal();
    leave();
    signOut().then(restart);
  });
  byId('sign-in').addEventListener('submit', event => {
    event.preventDefault();
    useToken().then(restart, refuse);
  });
  byId('cancel').addEventListener('click', () => byId('dialog').close());
  byId('dialog').addEventListener('close', () => {
    byId('token').value = '';
    byId('refused').hidden = true;
  });
}
