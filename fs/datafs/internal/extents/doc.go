// Package extents finds the data and the holes in the committed content of a file.
package extents
