// Package stacks is /dc/debug/JOB/stacks. Each node reads its tasks with package inspect and groups equal stacks, and
// the reader's node merges their reports. Nothing is kept between requests.
package stacks
