// Package unattendedtest checks what background work has reported to package unattended.
package unattendedtest
