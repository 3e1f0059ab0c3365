// Package text is a full-text index: analyzers, a query language, posting lists and BM25 ranking.
//
// An index is a set of records in an ordered [Store]. The package only reads them. [Update] and [Compact] return the
// writes to make, so that a leader can compute them and its replicas can apply them as plain bytes. [Parse],
// [Evaluate] and [Matches.Ranked] answer a query.
//
// A document is one version of a row's text, and has a number that is never reused. A term is a word after analysis.
// A posting lists the positions of one term in one document. A segment holds the postings of a range of document
// numbers in immutable pages. See docs/design/text.md.
//
// The package has no locks, goroutines or caches, and knows nothing of tables or permissions.
package text
