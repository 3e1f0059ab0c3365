// Package compose translates a Compose project into job specs (docs/man/dc-compose.md, docs/design/compose.md).
//
// [Load] reads the files with compose-go, and [Translate] makes an [App] of them without asking the cluster. A [Store]
// is the project's directory in /dc/data, which has copies of the files that its services mount.
//
// The package submits no job and pulls no image; dcctl does that.
package compose
