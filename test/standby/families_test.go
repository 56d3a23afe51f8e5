package standby

// families is the one list of how Quorate may differ from a primary with a standby, and why. It has every built-in function of PostgreSQL 15
// to 18 that is not immutable, and those kinds of statement that need an exception. A family without a reason has none.
var families = []family{
	// Quorate gives the same answers.
	{name: "computations", functions: `
		anyarray_out anyarray_send anycompatiblearray_out anycompatiblearray_send anycompatiblemultirange_out anycompatiblerange_out anyenum_out
		anymultirange_out anyrange_out anytextcat array_out array_send array_to_json array_to_string bpcharsend brin_bloom_summary_send
		brin_minmax_multi_summary_send cash_out concat concat_ws convert convert_from convert_to date date_add date_cmp_timestamptz date_eq_timestamptz
		date_ge_timestamptz date_gt_timestamptz date_le_timestamptz date_lt_timestamptz date_ne_timestamptz date_out date_part date_subtract date_trunc
		extract format generate_series get_current_ts_config getdatabaseencoding in_range interval_out interval_pl_timestamptz json_agg json_agg_strict
		json_build_array json_build_object json_object_agg json_object_agg_strict json_object_agg_unique json_object_agg_unique_strict json_populate_record
		json_populate_recordset json_to_record json_to_recordset json_to_tsvector jsonb_agg jsonb_agg_strict jsonb_build_array jsonb_build_object
		jsonb_path_exists_tz jsonb_path_match_tz jsonb_path_query_array_tz jsonb_path_query_first_tz jsonb_path_query_tz jsonb_populate_record
		jsonb_populate_record_valid jsonb_populate_recordset jsonb_to_record jsonb_to_recordset jsonb_to_tsvector length make_timestamptz money multirange_out
		multirange_send namesend numeric overlaps pg_char_to_encoding pg_column_compression pg_dependencies_send pg_encoding_to_char pg_input_error_info
		pg_input_is_valid pg_jit_available pg_mcv_list_send pg_ndistinct_send pg_node_tree_send pg_numa_available pg_options_to_table pg_split_walfile_name
		pg_timezone_abbrevs pg_timezone_abbrevs_abbrevs pg_timezone_abbrevs_zone pg_timezone_names pg_typeof phraseto_tsquery plainto_tsquery quote_literal
		quote_nullable range_out range_send record_out record_send row_to_json textanycat textsend time timestamp timestamp_cmp_timestamptz
		timestamp_eq_timestamptz timestamp_ge_timestamptz timestamp_gt_timestamptz timestamp_le_timestamptz timestamp_lt_timestamptz timestamp_ne_timestamptz
		timestamp_out timestamptz timestamptz_cmp_date timestamptz_cmp_timestamp timestamptz_eq_date timestamptz_eq_timestamp timestamptz_ge_date
		timestamptz_ge_timestamp timestamptz_gt_date timestamptz_gt_timestamp timestamptz_le_date timestamptz_le_timestamp timestamptz_lt_date
		timestamptz_lt_timestamp timestamptz_mi_interval timestamptz_ne_date timestamptz_ne_timestamp timestamptz_out timestamptz_pl_interval timetz timezone
		to_char to_date to_json to_jsonb to_number to_timestamp to_tsquery to_tsvector ts_debug ts_headline ts_match_tq ts_match_tt ts_parse ts_rewrite
		ts_stat ts_token_type varcharsend version websearch_to_tsquery xml xml_is_well_formed xml_send`},
	{name: "the catalog", functions: `
		_pg_index_position aclexplode aclitemout col_description cursor_to_xml cursor_to_xmlschema enum_first enum_last enum_out enum_range enum_send
		format_type has_any_column_privilege has_column_privilege has_database_privilege has_foreign_data_wrapper_privilege has_function_privilege
		has_language_privilege has_largeobject_privilege has_parameter_privilege has_schema_privilege has_sequence_privilege has_server_privilege
		has_table_privilege has_tablespace_privilege has_type_privilege obj_description oidvectortypes pg_available_extension_versions pg_available_extensions
		pg_basetype pg_collation_actual_version pg_collation_for pg_collation_is_visible pg_column_is_updatable pg_conversion_is_visible
		pg_database_collation_actual_version pg_describe_object pg_extension_update_paths pg_function_is_visible pg_get_acl pg_get_catalog_foreign_keys
		pg_get_constraintdef pg_get_expr pg_get_function_arg_default pg_get_function_arguments pg_get_function_identity_arguments pg_get_function_result
		pg_get_function_sqlbody pg_get_functiondef pg_get_indexdef pg_get_keywords pg_get_partition_constraintdef pg_get_partkeydef
		pg_get_replica_identity_index pg_get_ruledef pg_get_serial_sequence pg_get_statisticsobjdef pg_get_statisticsobjdef_columns
		pg_get_statisticsobjdef_expressions pg_get_triggerdef pg_get_userbyid pg_get_viewdef pg_get_wait_events pg_get_wal_resource_managers pg_has_role
		pg_identify_object pg_identify_object_as_address pg_index_column_has_property pg_index_has_property pg_indexam_has_property pg_mcv_list_items
		pg_opclass_is_visible pg_operator_is_visible pg_opfamily_is_visible pg_partition_ancestors pg_partition_tree pg_relation_is_publishable
		pg_relation_is_updatable pg_sequence_parameters pg_settings_get_flags pg_statistics_obj_is_visible pg_table_is_visible pg_tablespace_location
		pg_ts_config_is_visible pg_ts_dict_is_visible pg_ts_parser_is_visible pg_ts_template_is_visible pg_type_is_visible query_to_xml
		query_to_xml_and_xmlschema query_to_xmlschema regclass regclassout regcollationout regconfigout regdictionaryout regnamespaceout regoperatorout
		regoperout regprocedureout regprocout regroleout regtypeout row_security_active schema_to_xml schema_to_xml_and_xmlschema schema_to_xmlschema
		shobj_description table_to_xml table_to_xml_and_xmlschema table_to_xmlschema to_regclass to_regcollation to_regnamespace to_regoper to_regoperator
		to_regproc to_regprocedure to_regrole to_regtype to_regtypemod`},
	{name: "the session", delicate: true, functions: `
		current_database current_query current_schema current_schemas current_setting current_user getpgusername inet_client_addr pg_blocking_pids
		pg_cancel_backend pg_client_encoding pg_is_other_temp_schema pg_isolation_test_session_is_blocked pg_my_temp_schema pg_prepared_xact
		pg_safe_snapshot_blocking_pids pg_sleep pg_sleep_for pg_sleep_until pg_terminate_backend pg_trigger_depth session_user set_config setseed system_user`},
	{name: "advisory locks", functions: `
		pg_advisory_lock pg_advisory_lock_shared pg_advisory_unlock pg_advisory_unlock_all pg_advisory_unlock_shared pg_advisory_xact_lock
		pg_advisory_xact_lock_shared pg_try_advisory_lock pg_try_advisory_lock_shared pg_try_advisory_xact_lock pg_try_advisory_xact_lock_shared`},
	{name: "notifications", delicate: true, functions: `
		pg_listening_channels pg_notify`},
	{name: "sequences", delicate: true, functions: `
		currval lastval nextval setval`},
	{name: "large objects", delicate: true, functions: `
		lo_close lo_get lo_lseek lo_lseek64 lo_open lo_tell lo_tell64 lo_truncate lo_truncate64 lo_unlink loread lowrite`},
	{name: "recovery", delicate: true, functions: `
		pg_get_wal_replay_pause_state pg_is_in_recovery pg_is_wal_replay_paused`},

	// An ordinary role cannot call these, or gets an error.
	{name: "what only the server calls", functions: `
		RI_FKey_cascade_del RI_FKey_cascade_upd RI_FKey_check_ins RI_FKey_check_upd RI_FKey_noaction_del RI_FKey_noaction_upd RI_FKey_restrict_del
		RI_FKey_restrict_upd RI_FKey_setdefault_del RI_FKey_setdefault_upd RI_FKey_setnull_del RI_FKey_setnull_upd aclitemin amvalidate anyarray_recv
		anycompatiblearray_recv anycompatiblemultirange_in anycompatiblerange_in anymultirange_in anyrange_in areajoinsel areasel array_in array_recv
		array_typanalyze arraycontjoinsel arraycontsel bernoulli binary_upgrade_add_sub_rel_state binary_upgrade_create_empty_extension
		binary_upgrade_logical_slot_has_caught_up binary_upgrade_replorigin_advance binary_upgrade_set_missing_value binary_upgrade_set_next_array_pg_type_oid
		binary_upgrade_set_next_heap_pg_class_oid binary_upgrade_set_next_heap_relfilenode binary_upgrade_set_next_index_pg_class_oid
		binary_upgrade_set_next_index_relfilenode binary_upgrade_set_next_multirange_array_pg_type_oid binary_upgrade_set_next_multirange_pg_type_oid
		binary_upgrade_set_next_pg_authid_oid binary_upgrade_set_next_pg_enum_oid binary_upgrade_set_next_pg_tablespace_oid
		binary_upgrade_set_next_pg_type_oid binary_upgrade_set_next_toast_pg_class_oid binary_upgrade_set_next_toast_relfilenode
		binary_upgrade_set_next_attribute_versions binary_upgrade_set_record_init_privs
		bpcharrecv brin_bloom_summary_recv brin_minmax_multi_summary_recv brinhandler bthandler cash_in contjoinsel
		contsel cstring_recv cstring_send date_in domain_in domain_recv dsnowball_init dsnowball_lexize enum_in enum_recv eqjoinsel eqsel fmgr_c_validator
		fmgr_internal_validator fmgr_sql_validator ginhandler gisthandler hashhandler heap_tableam_handler iclikejoinsel iclikesel icnlikejoinsel icnlikesel
		icregexeqjoinsel icregexeqsel icregexnejoinsel icregexnesel interval_in json_agg_strict_transfn json_agg_transfn json_object_agg_strict_transfn
		json_object_agg_transfn json_object_agg_unique_strict_transfn json_object_agg_unique_transfn jsonb_agg_finalfn jsonb_agg_strict_transfn
		jsonb_agg_transfn jsonb_object_agg_finalfn jsonb_object_agg_strict_transfn jsonb_object_agg_transfn jsonb_object_agg_unique_strict_transfn
		jsonb_object_agg_unique_transfn likejoinsel likesel matchingjoinsel matchingsel multirange_in multirange_recv multirange_typanalyze multirangesel
		namerecv neqjoinsel neqsel networkjoinsel networksel nlikejoinsel nlikesel pg_dependencies_recv pg_event_trigger_ddl_commands
		pg_event_trigger_dropped_objects pg_event_trigger_table_rewrite_oid pg_event_trigger_table_rewrite_reason pg_extension_config_dump
		pg_import_system_collations pg_mcv_list_recv pg_ndistinct_recv pg_nextoid pg_node_tree_recv pg_stop_making_pinned_objects plpgsql_call_handler
		plpgsql_inline_handler plpgsql_validator positionjoinsel positionsel prefixjoinsel prefixsel range_in range_recv range_typanalyze rangesel record_in
		record_recv regclassin regcollationin regconfigin regdictionaryin regexeqjoinsel regexeqsel regexnejoinsel regexnesel regnamespacein regoperatorin
		regoperin regprocedurein regprocin regrolein regtypein scalargejoinsel scalargesel scalargtjoinsel scalargtsel scalarlejoinsel scalarlesel
		scalarltjoinsel scalarltsel spghandler suppress_redundant_updates_trigger system textrecv time_in timestamp_in timestamptz_in timetz_in ts_typanalyze
		tsmatchjoinsel tsmatchsel tsvector_update_trigger tsvector_update_trigger_column unique_key_recheck varcharrecv xml_in xml_recv`},
	{name: "administration of one server", functions: `
		lo_export lo_import pg_backup_start pg_backup_stop pg_config pg_create_restore_point pg_current_logfile pg_get_aios pg_get_backend_memory_contexts
		pg_get_shmem_allocations pg_get_shmem_allocations_numa pg_hba_file_rules pg_ident_file_mappings pg_log_backend_memory_contexts pg_log_standby_snapshot
		pg_ls_archive_statusdir pg_ls_dir pg_ls_logdir pg_ls_logicalmapdir pg_ls_logicalsnapdir pg_ls_replslotdir pg_ls_summariesdir pg_ls_tmpdir pg_ls_waldir
		pg_promote pg_read_binary_file pg_read_file pg_read_file_old pg_reload_conf pg_rotate_logfile pg_rotate_logfile_old pg_show_all_file_settings
		pg_stat_file pg_stat_have_stats pg_stat_reset pg_stat_reset_backend_stats pg_stat_reset_replication_slot pg_stat_reset_shared
		pg_stat_reset_single_function_counters pg_stat_reset_single_table_counters pg_stat_reset_slru pg_stat_reset_subscription_stats pg_switch_wal
		pg_wal_replay_pause pg_wal_replay_resume`},
	{name: "replication origins", functions: `
		pg_replication_origin_advance pg_replication_origin_create pg_replication_origin_drop pg_replication_origin_oid pg_replication_origin_progress
		pg_replication_origin_session_is_setup pg_replication_origin_session_progress pg_replication_origin_session_reset pg_replication_origin_session_setup
		pg_replication_origin_xact_reset pg_replication_origin_xact_setup pg_show_replication_origin_status`},
	{name: "replication slots", functions: `
		pg_drop_replication_slot pg_logical_slot_get_binary_changes pg_logical_slot_get_changes pg_logical_slot_peek_binary_changes
		pg_logical_slot_peek_changes pg_replication_slot_advance pg_sync_replication_slots`},

	// The answers are equivalent.
	{name: "the clock and chance", own: everywhere, reason: "Their results have the present time, or a random value.", functions: `
		array_sample array_shuffle clock_timestamp gen_random_uuid now pg_cursor pg_prepared_statement random random_normal statement_timestamp timeofday
		transaction_timestamp uuidv4 uuidv7`},
	{name: "statistics", own: everywhere, reason: "Each server counts its own work, and so does a standby.", functions: `
		pg_stat_clear_snapshot pg_stat_force_next_flush pg_stat_get_activity pg_stat_get_analyze_count pg_stat_get_archiver pg_stat_get_autoanalyze_count
		pg_stat_get_autovacuum_count pg_stat_get_backend_activity pg_stat_get_backend_activity_start pg_stat_get_backend_client_addr
		pg_stat_get_backend_client_port pg_stat_get_backend_dbid pg_stat_get_backend_idset pg_stat_get_backend_io pg_stat_get_backend_pid
		pg_stat_get_backend_start pg_stat_get_backend_subxact pg_stat_get_backend_userid pg_stat_get_backend_wait_event pg_stat_get_backend_wait_event_type
		pg_stat_get_backend_wal pg_stat_get_backend_xact_start pg_stat_get_bgwriter_buf_written_checkpoints pg_stat_get_bgwriter_buf_written_clean
		pg_stat_get_bgwriter_maxwritten_clean pg_stat_get_bgwriter_requested_checkpoints pg_stat_get_bgwriter_stat_reset_time
		pg_stat_get_bgwriter_timed_checkpoints pg_stat_get_blocks_fetched pg_stat_get_blocks_hit pg_stat_get_buf_alloc pg_stat_get_buf_fsync_backend
		pg_stat_get_buf_written_backend pg_stat_get_checkpoint_sync_time pg_stat_get_checkpoint_write_time pg_stat_get_checkpointer_buffers_written
		pg_stat_get_checkpointer_num_performed pg_stat_get_checkpointer_num_requested pg_stat_get_checkpointer_num_timed
		pg_stat_get_checkpointer_restartpoints_performed pg_stat_get_checkpointer_restartpoints_requested pg_stat_get_checkpointer_restartpoints_timed
		pg_stat_get_checkpointer_slru_written pg_stat_get_checkpointer_stat_reset_time pg_stat_get_checkpointer_sync_time pg_stat_get_checkpointer_write_time
		pg_stat_get_db_active_time pg_stat_get_db_blk_read_time pg_stat_get_db_blk_write_time pg_stat_get_db_blocks_fetched pg_stat_get_db_blocks_hit
		pg_stat_get_db_checksum_failures pg_stat_get_db_checksum_last_failure pg_stat_get_db_conflict_all pg_stat_get_db_conflict_bufferpin
		pg_stat_get_db_conflict_lock pg_stat_get_db_conflict_logicalslot pg_stat_get_db_conflict_snapshot pg_stat_get_db_conflict_startup_deadlock
		pg_stat_get_db_conflict_tablespace pg_stat_get_db_deadlocks pg_stat_get_db_idle_in_transaction_time pg_stat_get_db_numbackends
		pg_stat_get_db_parallel_workers_launched pg_stat_get_db_parallel_workers_to_launch pg_stat_get_db_session_time pg_stat_get_db_sessions
		pg_stat_get_db_sessions_abandoned pg_stat_get_db_sessions_fatal pg_stat_get_db_sessions_killed pg_stat_get_db_stat_reset_time
		pg_stat_get_db_temp_bytes pg_stat_get_db_temp_files pg_stat_get_db_tuples_deleted pg_stat_get_db_tuples_fetched pg_stat_get_db_tuples_inserted
		pg_stat_get_db_tuples_returned pg_stat_get_db_tuples_updated pg_stat_get_db_xact_commit pg_stat_get_db_xact_rollback pg_stat_get_dead_tuples
		pg_stat_get_function_calls pg_stat_get_function_self_time pg_stat_get_function_total_time pg_stat_get_ins_since_vacuum pg_stat_get_io
		pg_stat_get_last_analyze_time pg_stat_get_last_autoanalyze_time pg_stat_get_last_autovacuum_time pg_stat_get_last_vacuum_time pg_stat_get_lastscan
		pg_stat_get_live_tuples pg_stat_get_mod_since_analyze pg_stat_get_numscans pg_stat_get_progress_info pg_stat_get_recovery_prefetch
		pg_stat_get_replication_slot pg_stat_get_slru pg_stat_get_snapshot_timestamp pg_stat_get_subscription pg_stat_get_subscription_stats
		pg_stat_get_total_analyze_time pg_stat_get_total_autoanalyze_time pg_stat_get_total_autovacuum_time pg_stat_get_total_vacuum_time
		pg_stat_get_tuples_deleted pg_stat_get_tuples_fetched pg_stat_get_tuples_hot_updated pg_stat_get_tuples_inserted pg_stat_get_tuples_newpage_updated
		pg_stat_get_tuples_returned pg_stat_get_tuples_updated pg_stat_get_vacuum_count pg_stat_get_wal pg_stat_get_wal_receiver pg_stat_get_wal_senders
		pg_stat_get_xact_blocks_fetched pg_stat_get_xact_blocks_hit pg_stat_get_xact_function_calls pg_stat_get_xact_function_self_time
		pg_stat_get_xact_function_total_time pg_stat_get_xact_numscans pg_stat_get_xact_tuples_deleted pg_stat_get_xact_tuples_fetched
		pg_stat_get_xact_tuples_hot_updated pg_stat_get_xact_tuples_inserted pg_stat_get_xact_tuples_newpage_updated pg_stat_get_xact_tuples_returned
		pg_stat_get_xact_tuples_updated`},
	{name: "the server", own: everywhere, reason: "They describe the processes and files of the server that answers.", functions: `
		currtid2 inet_client_port inet_server_addr inet_server_port pg_available_wal_summaries pg_backend_pid pg_column_size pg_column_toast_chunk_id
		pg_conf_load_time pg_control_checkpoint pg_control_init pg_control_recovery pg_control_system pg_database_size pg_filenode_relation
		pg_get_loaded_modules pg_get_replication_slots pg_get_wal_summarizer_state pg_indexes_size pg_lock_status pg_notification_queue_usage
		pg_postmaster_start_time pg_relation_filenode pg_relation_filepath pg_relation_size pg_show_all_settings pg_table_size pg_tablespace_databases
		pg_tablespace_size pg_total_relation_size pg_wal_summary_contents`},
	{name: "new large objects", delicate: true, own: onLeader, reason: "Two installations choose different OIDs.", functions: `
		lo_creat lo_create lo_from_bytea`},
	{name: "the OIDs of objects", own: everywhere, reason: "Two installations choose different OIDs.", functions: `
		pg_get_object_address pg_get_publication_tables`},
	{name: "the whole database", own: everywhere, reason: "The database has the views of the schema quorate too.", functions: `
		database_to_xml database_to_xml_and_xmlschema database_to_xmlschema`},
	{name: "the state of sequences", own: onFollower, reason: "A standby and a follower are both ahead of the values in use, by different distances.", functions: `
		pg_get_sequence_data pg_sequence_last_value`},
	{name: "the ids and ages of transactions", own: everywhere, reason: "Two installations assign different ids, and the fence takes one before a statement writes its row.", functions: `
		age mxid_age pg_current_xact_id_if_assigned pg_export_snapshot pg_last_committed_xact txid_current_if_assigned`},
	{name: "shared row locks", own: everywhere, accepts: everywhere, refuses: everywhere, code: "XX000", functions: `
		pg_get_multixact_members`,
		reason: "Each server numbers its own, so a number may be unknown on either side."},
	{name: "lo_put", delicate: true, own: onLeader, functions: `
		lo_put`,
		reason: "Its result is void. The wrapper is in SQL, for which PostgreSQL gives null instead of an empty text."},
	{name: "maintenance", accepts: onFollower, functions: `
		brin_desummarize_range brin_summarize_new_values brin_summarize_range gin_clean_pending_list pg_clear_attribute_stats pg_clear_relation_stats
		pg_restore_attribute_stats pg_restore_relation_stats`, kinds: []string{"a vacuum", "a reindexing"},
		reason: "A follower has files and statistics of its own, and may tend them."},
	{name: "listeners", accepts: onFollower, kinds: []string{"a listener", "a reset"}, reason: "The gateway brings the leader's notifications to the follower."},
	{name: "positions in the WAL", delicate: true, own: everywhere, reason: "Two installations write different WAL, at different times.", functions: `
		pg_current_wal_flush_lsn pg_current_wal_insert_lsn pg_current_wal_lsn pg_last_wal_receive_lsn pg_last_xact_replay_timestamp`},

	// Quorate refuses.
	{name: "the position of replay", delicate: true, own: onLeader, refuses: onFollower, code: "55000", functions: `
		pg_last_wal_replay_lsn`, kinds: []string{"a position in the WAL"},
		reason: "Each region writes its own WAL. A follower has no position in the leader's, and the position can go back at a change of leader."},
	{name: "snapshots", delicate: true, own: everywhere, refuses: onFollower, code: "40001", functions: `
		pg_current_snapshot txid_current_snapshot`,
		reason: "Two installations assign different ids. The leader sends its snapshots only after the first call in a database, which may have to be repeated."},
	{name: "a commit in the snapshot", refuses: onFollower, code: "40001", kinds: []string{"a commit in the snapshot"},
		reason: "The first call may have to be repeated, as above. An answer must be the standby's."},
	{name: "the status of transactions", delicate: true, refuses: everywhere, code: "0A000", functions: `
		pg_xact_commit_timestamp pg_xact_commit_timestamp_origin pg_xact_status txid_status`, kinds: []string{"the status of a transaction"},
		reason: "A server knows only the transactions that it has run since it began to lead."},
	{name: "the version of a row", own: onLeader, refuses: onFollower, code: "0A000", kinds: []string{"the version of a row"},
		reason: "A follower's xmin names a transaction of replay, and still does when that region leads."},
	{name: "a table from EXPLAIN ANALYZE", refuses: everywhere, code: "0A000", kinds: []string{"a table from EXPLAIN ANALYZE"},
		reason: "No event trigger sees that table, so a failover could lose its definition."},
	{name: "new replication slots", refuses: onLeader, code: "0A000", functions: `
		pg_copy_logical_replication_slot pg_copy_physical_replication_slot pg_create_logical_replication_slot pg_create_physical_replication_slot`,
		reason: "A slot of one server cannot follow the leader. The gateway ends a session that names these, unless its role may use the cluster's slots."},
	{name: "two-phase commit", refuses: onFollower, code: "55000", kinds: []string{"two-phase commit"}, reason: "It is turned off in every region."},

	// Quorate answers where a standby refuses, or answers otherwise.
	{name: "new transaction ids", delicate: true, own: onLeader, accepts: onFollower, functions: `
		pg_current_xact_id txid_current`, kinds: []string{"a later transaction id"},
		reason: "A follower assigns ids of its own. Every write calls these functions, so they have no wrapper."},
	{name: "logical messages", delicate: true, own: onLeader, functions: `
		pg_logical_emit_message`, reason: "Two installations write different WAL."},
	{name: "logical messages outside a transaction", accepts: onFollower, kinds: []string{"a logical message outside a transaction"},
		reason: "Such a message is for the slots of its own server, wherever it is written."},
	{name: "a copy of an unlogged table", accepts: onFollower, kinds: []string{"a copy of an unlogged table"},
		reason: "It passes with a warning, for pg_dump in sessions that see no standby."},
	{name: "an unlogged table by its name as a value", accepts: onFollower, kinds: []string{"an unlogged table by its name as a value"},
		reason: "The gateway finds unlogged tables in the text of a statement, so this one seems empty."},
	{name: "unlogged sequences", own: onLeader, accepts: onFollower, kinds: []string{"an unlogged sequence"},
		reason: "Each region has its own state of such a sequence. A promoted standby begins it again too."},
	{name: "locks in a follower", accepts: onFollower, kinds: []string{"a strong table lock"},
		reason: "A follower is not in recovery. It grants the lock, which stops no session of the leader."},
	{name: "a clustering", accepts: onFollower, kinds: []string{"a clustering"},
		reason: "PostgreSQL allows it in a read-only transaction, and fires no event trigger. Its mark on the index stays in the follower."},
	{name: "the setting of a hot standby", own: onFollower, kinds: []string{"the setting of a hot standby"}, reason: "No server of a cluster is in recovery."},
	{name: "the place of a row, and stored OIDs", own: everywhere, kinds: []string{"the place of a row", "the stored number of a table"},
		reason: "Logical replay keeps neither, and nor does a dump."},
}
