// Package disksync has other nodes sync the file systems of their disks: before a snapshot, a clone or a backup, and
// before a full member stops (docs/design/disks.md#syncing).
package disksync
