// Package order decides whether a history with many unknown outcomes is linearizable.
//
// An operation without an answer may take effect at any later time, or never. Porcupine tries such operations first, so
// that each wrong guess costs it a search through all their subsets. This package tries them last, and drops a way to a
// state if another way has needed only some of the same ones. It excludes no order, so the verdict is the same.
//
// [Check] combines both checkers, and tells a violation from a history that neither can decide.
package order
