// Package web is the listener of `dcd run --web`. Package page is the page that it serves.
//
// A Server decides who the caller is, and passes the request on with that principal in its context: a user for a caller
// who has a session, root for one who has the token, and Nobody for all others. What a principal may read is decided by
// the trees that hold the data. The server also enforces the limits on connections, requests, bodies and time.
//
// The package keeps nothing on disk, and does no work while nobody asks. See docs/design/web.md.
package web
