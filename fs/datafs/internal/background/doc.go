// Package background owns the short goroutines of datafs, so that none outlives it.
package background
