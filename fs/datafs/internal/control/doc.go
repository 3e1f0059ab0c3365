// Package control has the files in the hidden .dc of each directory of /dc/data (docs/man/dc-data.md):
//
//	ctl.go       the commands of ctl: settings.go, clone.go, snapshot.go, rollback.go, disk.go
//	create.go    create
//	watch.go     watch
//	tally.go     stat and stat.json of a directory
//	where.go     where and pieces
//	trash.go     the link to the trash
//	status.go    cache, and in the root also stat, locks and writeback
//
// They are synthetic files, and each acts for the user who has opened it. They know inode numbers, but no open file.
//
// The lock of the count of watches is taken last.
package control
