// Package linear checks that /dc/kv and /dc/lock are linearizable while nodes fail: concurrent clients record what they asked, when,
// and what was answered, and porcupine looks for an order that explains all of it. Register, create-if-absent, delete, compare-and-swap and counter
// of a row are one model (a row is any of them); a lock with its fencing tokens is the other.
//
// An operation whose outcome is unknown (dc.Unavailable; EIO and the like of a mount) may take effect at any later time, or never. A read
// without an answer says nothing and is left out.
//
// The histories run through srv/client on an in-process cluster whose leaders are killed, cut off and stalled, and
// through pipelined txn files of real daemons. DC_LONG=1 makes them minutes long. A topic with a consumer group has a
// checker of its own, [QueueHistory]. tests/model uses the same models for plain system calls on mounts.
//
// Clusters without mounts run in virtual time. Each test with mounts runs in a process of its own, beside the others.
// Two of them put daemons into network namespaces, for one-way partitions and changes of address; they need root.
//
// Not covered: /dc/data.
package linear
