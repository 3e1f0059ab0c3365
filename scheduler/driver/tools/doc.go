// Package tools has the programs that dcctl runs inside a task with docker: true, whose image may have neither a shell
// nor tar. They are modes of dc-shim, which such a task has at [Program], and have no more rights than the task.
//
// A dcctl of one release calls the tools of another, so their arguments and messages can only be added to.
package tools
