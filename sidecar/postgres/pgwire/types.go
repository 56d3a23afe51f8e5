package pgwire

// Types of messages from the client.
const (
	Query        = 'Q'
	FunctionCall = 'F'
	Parse        = 'P'
	Bind         = 'B'
	Describe     = 'D'
	Execute      = 'E'
	Close        = 'C'
	Flush        = 'H'
	Sync         = 'S'
	CopyData     = 'd' // also from the server
	CopyDone     = 'c' // also from the server
	CopyFail     = 'f'
	Terminate    = 'X'
)

// Types of messages from the server.
const (
	ParseComplete        = '1'
	BindComplete         = '2'
	CloseComplete        = '3'
	Notification         = 'A'
	CommandComplete      = 'C'
	DataRow              = 'D'
	ErrorResponse        = 'E'
	CopyInResponse       = 'G'
	EmptyQueryResponse   = 'I'
	NoticeResponse       = 'N'
	ParameterStatus      = 'S'
	RowDescription       = 'T'
	FunctionCallResponse = 'V'
	ReadyForQuery        = 'Z'
	NoData               = 'n'
	PortalSuspended      = 's'
	ParameterDescription = 't'
)
