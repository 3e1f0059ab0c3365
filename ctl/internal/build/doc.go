// Package build has both ends of an image's build: the caller's dcctl, and the task that runs Buildah
// (docs/design/images.md#builds). It does not interpret Dockerfiles.
//
// The ends talk through a session of the task, so nothing of a build is in a spec or a log:
//
//  1. The caller sends a [Request] as a line of JSON, and then the context as a tar archive.
//  2. The task asks for each base image. The caller pulls it into the store, and answers with its digest.
//  3. The task writes the image's blobs to the store and reports its digest, to which the caller gives the tags.
//  4. The task cleans up its cache. The end of its input stops a build that is still running.
//
// Buildah's output is the session's standard error. A dcctl of one release talks to that of another, so the messages
// can only be added to.
package build
