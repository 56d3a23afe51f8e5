// Package imports tests that the imports between Quorate's packages point one way, as
// docs/internals/architecture.md describes.
package imports
