// Package build has both ends of an image's build: the caller's dcctl, and that of the task, which runs dc-build
// (docs/design/images.md#builds). It does not interpret Dockerfiles.
//
// The ends talk through sessions of the task, so nothing of a build is in a spec or a log:
//
//  1. The caller sends a [Request] as a line of JSON, and then the context as a tar archive.
//  2. The task asks for each base image. The caller pulls it into the store, and answers with its digest.
//  3. The task writes the image's blobs to the store, and cleans up its cache. The end of its input stops a build that
//     is still running.
//  4. The task reports the image's digest, to which the caller gives the tags.
//
// BuildKit's output is the task's standard error. A dcctl of one release talks to that of another, so the messages
// can only be added to.
package build
