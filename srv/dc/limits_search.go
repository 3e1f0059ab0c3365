package dc

// Limits of full-text queries.
const (
	MaxSearchQueryBytes  = 4 * KiB
	MaxSearchWords       = 64        // of a query
	MaxSearchDepth       = 16        // of nested parentheses
	MaxSearchWordBytes   = 128       // longer words are cut, in rows and in queries
	MaxSearchOccurrences = 8_000_000 // of a query's words in the index of one group
	MaxSearchHiddenRows  = 100_000   // that a search passes in one group because the caller may not read them
	MaxSearchResults     = 1000
	SearchResults        = 10 // by default
)

// CheckSearchLimit tells whether a search may ask for so many results.
func CheckSearchLimit(limit int) error {
	if limit < 0 || limit > MaxSearchResults {
		return Errorf(Invalid, "kv.search", "", "invalid limit %d: expected 1 to %d (MaxSearchResults)",
			limit, MaxSearchResults)
	}
	return nil
}
