package dc

// Limits of full-text queries.
const (
	MaxSearchQueryBytes  = 4 * KiB
	MaxSearchWords       = 64        // of a query
	MaxSearchDepth       = 16        // of nested parentheses
	MaxSearchWordBytes   = 128       // longer words are cut, in rows and in queries
	MaxSearchOccurrences = 8_000_000 // of a query's words in the index of one group
)
