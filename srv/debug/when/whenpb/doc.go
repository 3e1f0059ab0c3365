// Package whenpb has the RPCs of package when.
package whenpb
