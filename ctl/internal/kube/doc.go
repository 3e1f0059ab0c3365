// Package kube converts manifests of Kubernetes into job specs (docs/man/dc-convert.md).
//
// [Read] turns the files into objects, each a tree of fields with their lines. [Convert] makes a job of each workload,
// and adds what the Services, Ingresses and policies say about it. [Result.Write] and [Result.Commands] give the
// outcome to the user.
//
// Nothing is dropped silently, because reading a field's value marks it. At the end, every field without that mark is a
// leftover, unless it is in the list of meaningless.go. So read a value only to carry it over, and call leave if that
// fails. Decoding into structs was rejected: a field that is declared and then forgotten would vanish.
//
// The values of Secrets reach only [Result.Secrets]. No remark quotes a field of a Secret.
//
// The package does not talk to a cluster of either kind, and has no locks.
package kube
