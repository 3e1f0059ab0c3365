// Package systemd is what dcd knows of systemd: the messages of sd_notify(3), and the unit that the package installs
// with its settings file.
//
// It does not install or edit units; cmd/dcd/packaging has them. See docs/design/packaging.md.
package systemd
