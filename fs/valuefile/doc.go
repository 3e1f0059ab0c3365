// Package valuefile makes a small replicated value, a row of /dc/kv or a file of /dc/lock, behave like a regular file.
//
// Every write(2) is committed before it returns, because shells ignore the errors of close(2). On top of that:
//   - The writes that follow a truncation, a creation or a write at offset 0 are one replacement (client.Replacement),
//     and readers wait until the descriptor is closed or its writer pauses.
//   - A replacement that grows too large is undone.
//   - O_TRUNC commits nothing until the first write, or else the last close, so that `echo v > f` is one command and
//     `exec 9>f; flock 9` leaves the value alone.
//
// A [Mount] knows the open files of one tree, a [Handle] is one of them, and a [Store] is what a tree supplies for it.
//
// Lock order: Handle.turn, then Mount.mu, then Handle.mu. Only Handle.turn is held across calls of the Store.
//
// It does not do names, permissions or locks.
package valuefile
