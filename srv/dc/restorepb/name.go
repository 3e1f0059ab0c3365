package restorepb

import (
	"crypto/sha256"
	"fmt"
)

// StagingName is the name under which a file, directory, table or topic is built. It is the same for every attempt, so
// that the next one finds what a killed one has left.
func StagingName(name string) string {
	sum := sha256.Sum256([]byte(name))
	return fmt.Sprintf(".restoring-%x", sum[:8])
}
