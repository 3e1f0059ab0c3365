// Package request turns a request of the kernel into a context, with its caller and its deadline, and an error into the
// status of the answer. A request on a handle acts as that handle's [Opener].
//
// The locks of [Recent] are taken last.
package request
