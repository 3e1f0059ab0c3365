// Plain crosses each kind of file in /dc with each way to read, copy, write and follow a file. It is one static
// program, so the same table runs on a host, in a task and in the guest of make test-hosts:
//
//	tests/plain/build /var/tmp/plain
//	/var/tmp/plain/plain -mount /dc -run 'host/read/row/busybox'
//
// It must run as root, from a directory that tasks see. It replaces auth/policy and metrics/notify and leaves its files
// behind, so use a cluster that you can discard.
//
// A cell is named PLACE/VERB/KIND/WAY/VARIANT. It is right if the way does what it does with a regular file or a pipe.
// Any other outcome fails the run unless expected.go lists it.
//
// Every way moves bytes from one path to another. It is a line of shell, or a function of a worker. A worker is a
// program that serves many cells, because Java and Node take seconds to start in an emulator. It reads lines with the
// tab-separated fields WAY, SRC, DST and REQUEST, and answers each with "ok" or the text of an error. If there is a
// request, SRC is a clone file, and the way writes the request to it first.
package main
