// Package admission decides whether this region's server would admit a client of a gateway, and what that client has to
// prove. Package hba finds the client's line, and package clientcert judges its certificates. Below this package,
// serverfiles reads the server's files, inforce infers which of them the server has loaded, and advice tells an
// operator which of them the gateway does not uphold.
//
// What is always true:
//
//   - What cannot be evaluated admits nobody.
//   - Where the server may have one of several versions of a file, a client must pass each of them.
package admission
