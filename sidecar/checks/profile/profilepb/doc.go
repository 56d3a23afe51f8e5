// Package profilepb has the messages with which regions exchange their profiles.
package profilepb
