// Released runs real programs that map, lock, follow or send files, on earlier releases and on a new build, and fails
// if the new build treats one of them worse. `make test-last-release` calls it. It needs root:
//
//	go run ./tests/released -new bin -run 'berkeley.*/writer' 11baea55 afd61112
//
// A build is a commit, a directory of binaries, or the JSON file that an earlier run has left in -out. Without any
// release, the new build is compared with one on which all is right. `-new local` runs the cells of the host on a local
// filesystem, which tests the drivers.
//
// A row is a program in one configuration (rows.go). A cell is named ROW/COMPANY/PLACE. Its first program writes,
// either alone or while a newcomer reads or writes the same data. At the end a third program checks the data on another
// node (cell.go). Each of the three gets an outcome, which verdict.go compares with the release's.
//
// The programs are run by the scripts in drivers, one for each family. They take commands through a socket
// (program.go), so this process never touches a mount and cannot hang with one.
package main
