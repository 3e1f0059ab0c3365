// Package strict reads the requests that users write to the files of /dc, so that every field is either evaluated or
// refused by name. It has three parts: text encodings ([Text], [NewReader]), JSON objects ([JSON], [Objects]) and
// NAME=VALUE words ([Words], [Apply]). Every error about the input has the kind dc.Invalid.
//
// It does not know what a request means. Which fields are required, and which go together, is for each tree to check.
package strict
