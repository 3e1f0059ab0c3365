// Package mountthread lets the daemon open files through its own mount, which makes the kernel drop pages or look up a
// path. Such a call can wait for the daemon, deaf to signals. So it is made by a thread that does not hold /dev/fuse,
// and the daemon can still be killed (docs/design/mount.md).
package mountthread
