<?php
return new class extends Illuminate\Database\Migrations\Migration {
    public function up(): void
    {
        app('db.schema')->create('notes', fn ($table) => $table->id());
    }
};
