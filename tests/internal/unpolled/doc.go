// Package unpolled has the functions of package os that open a file, without their call of epoll_ctl(2).
//
// On a mount that call waits for the daemon, and Go's runtime can wait with it. A test that pauses or kills a daemon
// while other goroutines use its mount would then never get to resume it.
package unpolled
