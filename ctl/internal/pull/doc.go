// Package pull copies images from registries into a user's store (package imagestore), removes unused ones, and copies
// them out again, to an archive or a registry.
//
// Any number of processes on any nodes may use a store at once, and may be killed at any time. A blob gets its name
// only when it is verified and synced, and an image gets its entry in the index only after all its blobs.
//
// Lock order, all with flock: the store (shared for a pull or an export, exclusive for a removal), then either one
// blob that is being downloaded or the index.
package pull
