package dc

// An IndexStatus is an element of "indexes" in a table's stat.json.
type IndexStatus struct {
	Name       string  `json:"name"`
	Definition string  `json:"definition"`
	State      string  `json:"state"`
	Progress   int     `json:"progress"`
	Rows       uint64  `json:"rows"`
	Skipped    uint64  `json:"skipped"`
	Pending    uint64  `json:"pending"`
	LagSeconds float64 `json:"lag_seconds"`
	Error      string  `json:"error,omitempty"`
}
