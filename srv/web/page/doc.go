// Package page is the web page of a node: static files in assets/, and the JSON below /ui/ that they read. That JSON
// is private to the page and changes with it.
//
// Every handler reads through [Sources] with the principal of the request, and bounds its answer. Only the one
// in control.go changes anything. The files are served as they are written; assets/vendor holds uPlot,
// unchanged, with its license. See docs/design/web.md.
package page
