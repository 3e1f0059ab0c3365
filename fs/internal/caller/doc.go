// Package caller tells what /proc shows of the processes that use the mount.
//
// The answer to a question can be "unknown": the process has ended, is in another pid namespace, or may not be
// inspected. A result named known is false then, and the code that asks says what it does in that case.
package caller
