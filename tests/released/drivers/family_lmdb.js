// LMDB through Node's package, which has a fork of the library. It speaks the protocol of protocol.py.
// Options: async, for the package's batched transactions instead of transactionSync.
const fs = require('fs');
const [role, mount, directory, ...options] = process.argv.slice(2);
const path = `${mount}/data/${directory}`, me = role === 'writer' ? 'b' : 'a';
const say = line => fs.writeSync(1, line + '\n');
const key = (who, n) => who + String(n).padStart(6, '0');
let db, snapshot, before, steps = 0;

function done() {
  const {user, system} = process.cpuUsage();
  say(`@done ${(user + system) * 1000}`);
}

function expect(condition, text) {
  if (condition) return;
  say(`@wrong ${text}`);
  process.kill(process.pid, 'SIGKILL');
}

async function put(k) {
  const change = () => {
    db.putSync(k, k.repeat(30));
    db.putSync('total', String(Number(db.get('total') ?? 0) + 1));
  };
  await (options.includes('async') ? db.transaction(change) : db.transactionSync(change));
}

async function step() {
  await put(key(me, ++steps));
  say('@ack');
}

const read = transaction => [...db.getRange({transaction})].map(entry => [entry.key, entry.value]);

function verify(a, b) {
  expect(!snapshot || JSON.stringify(read(snapshot)) === before, 'a snapshot has changed');
  db.resetReadTxn();
  const records = new Map(read()), total = records.get('total');
  records.delete('total');
  for (const [k, v] of records) expect(v === String(k).repeat(30), `${k} has a wrong value`);
  for (const [who, last] of [['a', a], ['b', b]]) {
    for (let n = 1; n <= last; n++) expect(records.has(key(who, n)), `the acknowledged ${key(who, n)} is missing`);
  }
  expect(Number(total) === records.size, `the counter is ${total} beside ${records.size} records`);
}

async function main() {
  const creates = role === 'first' || role === 'alone';
  if (creates) fs.mkdirSync(path);
  db = require('lmdb').open({path: `${path}/db`, encoding: 'string', readOnly: role === 'reader'});
  if (creates) await put(key('c', 0));
  if (role === 'first' || role === 'reader') {
    snapshot = db.useReadTransaction();
    before = JSON.stringify(read(snapshot));
  }
  const lines = require('readline').createInterface({input: process.stdin})[Symbol.asyncIterator]();
  done();
  for (let next = lines.next(); ;) {
    const [command, a, b] = (await next).value.split(' ');
    next = lines.next();
    for (let i = 0; command === 'work' && i < Number(a); i++) await step();
    if (command === 'verify') verify(Number(a), Number(b));
    if (command === 'close') break;
    done();
    while (command === 'run' && !await Promise.race([next, new Promise(wake => setTimeout(wake, 50))])) {
      await step();
      if (steps % 6 === 0) verify(steps, 0);
    }
  }
  snapshot?.done();
  await db.close();
  done();
  process.exit(0);
}

main().catch(error => {
  say(String(error));
  process.exit(1);
});
