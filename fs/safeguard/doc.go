// Package safeguard has the files that /dc/kv and /dc/topics share: the settings `quota` and `trash`, and the directory
// .dc/trash at the top of each tree. See docs/design/safeguards.md.
package safeguard
